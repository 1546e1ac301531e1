// The Teams view: who owns each resource, its grants, and the team for which this tab acts.

import { action, confirm } from "./dialogs.js";
import { h, update } from "./dom.js";
import { path, withQuery } from "./format.js";
import { follow, get, request } from "./requests.js";
import { identify, may, user } from "./user.js";
import { button, card, field, heading, list, nothing, pill, row, select, soft } from "./widgets.js";

// Each kind has a title, and the permissions to read and to change its grants.
const KINDS = {
  context: ["Contexts", "contexts:read", "contexts:start"],
  binary: ["Binaries", "binaries:read", "binaries:upload"],
  query: ["Saved queries", "jobs:read", "jobs:start"],
  config: ["Saved configurations", "jobs:read", "jobs:start"],
  schedule: ["Schedules", "jobs:read", "jobs:start"],
  data: ["Data files", "data:read", "data:upload"],
};

export const teamName = (team) => (team === "*" ? "everybody" : team.replace(/^~/, "user "));
export const ownerOf = ({ team }) => (team ? teamName(team) : soft("open to everybody"));

export function teamsView({ signal }) {
  if (!user.team) return nothing("Teams are not configured.");
  const places = Object.keys(KINDS)
    .filter((kind) => may(KINDS[kind][1]))
    .map((kind) => [kind, h("div")]);
  const trouble = follow(
    signal,
    async () => {
      for (const [kind, place] of places) update(place, resourceList(await get(`access/${kind}`, { signal })));
    },
    10_000,
  );
  return [heading("Teams", teamChoice()), trouble, places.map(([kind, place]) => card(KINDS[kind][0], place))];
}

function teamChoice() {
  const onchange = ({ target }) => {
    sessionStorage.setItem("team", target.value);
    identify();
  };
  // a personal team can have characters that a header cannot carry
  const teams = user.teams.filter((team) => /^[ -~]+$/.test(team)).map((team) => [team, teamName(team)]);
  return teams.length > 1 && field("New resources belong to", select(teams, user.team, { onchange }));
}

function resourceList(resources) {
  return list(
    resources,
    {
      Name: ({ name }) => h("strong", name),
      Team: ownerOf,
      Creator: ({ creator }) => creator ?? soft("unknown"),
      "Shared with": (resource) => Object.entries(resource.grants).map((grant) => grantOf(resource, ...grant)),
      "": (resource) =>
        row(
          mayShare(resource) && button("Share", () => askShare(resource)),
          user.administrator && button("Assign", () => askAssign(resource)),
        ),
    },
    "There are none that you may read.",
  );
}

const mayShare = ({ kind, team, access }) => team !== null && access === "manage" && may(KINDS[kind][2]);
const grantsOf = ({ kind, name }) => path`access/${kind}/grants/${name}`;
const put = (address, query) => request("POST", withQuery(address, { ...query, _method: "PUT" })); // PUT cannot cross origins

function grantOf(resource, team, level) {
  const revoke = () => request("DELETE", withQuery(grantsOf(resource), { team }));
  const tables = resource.tables?.[team] && soft(resource.tables[team].join(", "));
  return row(teamName(team), pill(level), tables, mayShare(resource) && action("Revoke", revoke, { class: "quiet" }));
}

function granteeFields(hint) {
  return [
    field("Type", select(["team", "user"], "team", { name: "type" })),
    field("Name", h("input", { name: "name", required: true, autocapitalize: "off" }), hint),
  ];
}

function askShare(resource) {
  const isContext = resource.kind === "context";
  const levels = isContext ? ["read", "query", "run", "manage"] : ["read", "run", "manage"];
  const tableNames = h("input", { name: "tables", placeholder: "orders, sales.*", autocapitalize: "off" });
  confirm({
    title: `Share ${resource.name}`,
    body: [
      granteeFields("The team * stands for everybody."),
      field("Access", select(levels, "read", { name: "level" }), "Each level includes the previous ones."),
      isContext && field("Tables", tableNames, "Only for the level query. Leave it empty to share all tables and views."),
    ],
    verb: "Share",
    async act({ type, name, level, tables }) {
      await put(grantsOf(resource), { [type]: name, level, ...(tables && { tables }) });
      return `${resource.name} was shared.`;
    },
  });
}

function askAssign({ kind, name: resource }) {
  confirm({
    title: `Assign ${resource}`,
    body: granteeFields("The previous owner loses access, and the grants remain."),
    verb: "Assign",
    async act({ type, name }) {
      await put(path`access/${kind}/owner/${resource}`, { [type]: name });
      return `${resource} now belongs to ${name}.`;
    },
  });
}
