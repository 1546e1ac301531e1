// Who has changed what.

import { h, update } from "./dom.js";
import { moment, textOf } from "./format.js";
import { follow, get } from "./requests.js";
import { card, list, soft } from "./widgets.js";

const COLUMNS = {
  Time: ({ at }) => moment(at),
  User: ({ principal }) => principal,
  Action: ({ action, target }) => [`${action} `, h("strong", target)],
  Details: ({ detail }) =>
    soft(
      Object.entries(detail)
        .map(([name, value]) => `${name}=${textOf(value)}`)
        .join(", "),
    ),
  Server: ({ server }) => server,
};

export function auditView({ query, signal }) {
  const [place, limit] = [h("div.stack"), Number(query.limit) || 100];
  const trouble = follow(
    signal,
    async () => {
      const operations = await get(`audit?limit=${limit}`, { signal });
      update(
        place,
        list(operations, COLUMNS, "The audit log is empty."),
        operations.length === limit && h("a", { href: `#/audit?limit=${limit * 4}` }, "Show more"),
      );
    },
    5000,
  );
  return card("Audit log", [trouble, place]);
}
