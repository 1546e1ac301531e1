// Uploads, and the form that starts a job of one.

import { contextChoice } from "./contexts.js";
import { confirm } from "./dialogs.js";
import { fill, h, update } from "./dom.js";
import { problem } from "./errors.js";
import { moment, path, withQuery } from "./format.js";
import { follow, get, newKey, request } from "./requests.js";
import { may } from "./user.js";
import { button, card, field, form, nothing, notice, row, select } from "./widgets.js";

const TYPES = {
  py: "text/x-python",
  whl: "application/python-wheel",
  egg: "application/python-egg",
  zip: "application/zip",
  jar: "application/java-archive",
};

export async function runView({ query, signal }) {
  const upload = h("input", { name: "cp", required: true, list: "uploads", autocapitalize: "off", value: query.cp });
  const choose = (name) => (upload.value = name);
  return h(
    "div.columns",
    may("jobs:start") && card("Start a job", await startForm(upload, query)),
    (may("binaries:read") || may("binaries:upload")) &&
      card(
        "Binaries",
        may("binaries:read") && uploads(signal, choose),
        may("binaries:upload") && button("Upload code", () => askUpload(choose)),
      ),
  );
}

/** `query.like`: a job whose configuration the form begins with. */
async function startForm(upload, query) {
  const [context, saved, config] = await Promise.all([
    contextChoice(query.context),
    may("jobs:read") ? get("configs?limit=10000") : [],
    query.like && get(path`jobs/${query.like}/config`, { read: (response) => response.text() }),
  ]);
  const [trouble, go] = [h("div"), h("button.primary", "Start job")];

  async function start({ body, ...parameters }) {
    if (go.disabled) return;
    go.disabled = true;
    fill(trouble, h("p.waiting", "Starting …"));
    try {
      const { jobId } = await request("POST", withQuery("jobs", parameters), { body, key: newKey() });
      fill(trouble);
      if (may("jobs:read") && go.isConnected) location.hash = path`#/jobs/${jobId}`;
      else notice(`Job ${jobId} has started.`);
    } catch (error) {
      fill(trouble, problem(error));
    }
    go.disabled = false;
  }

  const main = h("input", { name: "mainClass", required: true, autocapitalize: "off", value: query.main });
  return form(
    start,
    h(
      "div.fields",
      field("Binaries", upload, "Separate multiple names with commas."),
      field("Function or class", main, "sales:totals, sales.Largest, daily:__main__"),
      field("Context", context),
    ),
    field(
      "Configuration",
      h("textarea", { name: "body", rows: 8, spellcheck: "false", placeholder: "rows = 1000" }, config),
      'Use JSON or HOCON. To pass arguments to a script, set arguments = ["--rows", "20"].',
    ),
    h(
      "div.fields",
      saved.length > 0 &&
        field("Base configuration", select([["", "none"], ...saved.map(({ name }) => name)], "", { name: "config" })),
      field("Pool", select([["", "default"], "interactive", "batch", "background"], query.pool, { name: "pool" })),
      field(
        "On driver failure",
        select([["", "default"], ["rerun", "rerun"], "fail"], query.onFailover, { name: "onFailover" }),
      ),
    ),
    trouble,
    row(go, h("kbd", "Ctrl + Enter")),
  );
}

function uploads(signal, choose) {
  const [place, names] = [h("div.catalog"), h("datalist", { id: "uploads" })];
  const line = ([name, about]) =>
    row(
      may("jobs:start") ? button(name, () => choose(name), { class: "link" }) : name,
      h("small.gap", `${about["binary-type"]} · `, moment(about["upload-time"])),
      may("binaries:delete") && button("×", () => askDelete(name), { class: "quiet", "aria-label": `Delete ${name}` }),
    );
  const trouble = follow(
    signal,
    async () => {
      const found = Object.entries(await get("binaries", { signal }));
      update(place, found.length ? found.map(line) : nothing("No binaries have been uploaded yet."));
      update(
        names,
        found.map(([value]) => h("option", { value })),
      );
    },
    10_000,
  );
  return [trouble, place, names];
}

function askUpload(uploaded) {
  const endings = Object.keys(TYPES)
    .map((ending) => `.${ending}`)
    .join(", ");
  const named = h("input", { name: "name", required: true });
  // wheels and eggs have their version behind the first hyphen
  const onchange = ({ target }) => (named.value = target.files[0]?.name.replace(/-.*\.(whl|egg)$|\.\w+$/, "") ?? "");
  confirm({
    title: "Upload code",
    body: [
      field("File", h("input", { type: "file", name: "file", accept: endings, required: true, onchange }), endings),
      field("Name", named, "If a binary with this name exists, new jobs use this version instead."),
    ],
    verb: "Upload",
    async act({ file, name }) {
      const type = TYPES[file.name.split(".").pop().toLowerCase()];
      if (!type) throw new Error(`The file extension must be one of ${endings}.`);
      await request("POST", path`binaries/${name}`, { body: file, headers: { "Content-Type": type } });
      uploaded(name);
      return `${name} was uploaded.`;
    },
  });
}

function askDelete(name) {
  confirm({
    title: `Delete the binary ${name}?`,
    body: h("p", "New jobs cannot use the binary. The results of completed jobs are kept."),
    verb: "Delete",
    danger: true,
    act: () => request("DELETE", path`binaries/${name}`).then(() => `${name} was deleted.`),
  });
}
