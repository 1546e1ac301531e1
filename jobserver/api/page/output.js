// What a job prints: the end of it, which grows as the job goes on.

import { action } from "./dialogs.js";
import { fill, h } from "./dom.js";
import { path } from "./format.js";
import { get } from "./requests.js";
import { card, save } from "./widgets.js";

const SHOWN = 100_000;

/** Each call of `read` shows the newest. It reads the whole end again: what a dead driver had not stored is gone from it. */
export function jobOutput(id, signal) {
  const address = path`jobs/${id}/log`;
  const text = new Text();
  const [screen, cut] = [h("pre.output", { tabindex: 0, hidden: true }, text), h("small", "No output.")];
  const withSize = async (response) => [await response.text(), Number(response.headers.get("X-Log-Size"))];
  let known = {};

  async function read(attempt) {
    const [, size] = await get(`${address}?limit=0`, { signal, read: withSize });
    if (size === 0 || (size === known.size && attempt === known.attempt)) return;
    const [end, whole] = await get(`${address}?offset=${-SHOWN}`, { signal, read: withSize });
    const follows = screen.scrollHeight - screen.scrollTop - screen.clientHeight < 30;
    if (end.startsWith(text.data))
      text.appendData(end.slice(text.length)); // a selection stays
    else text.data = end;
    known = { size: whole, attempt };
    screen.hidden = false;
    fill(cut, whole > SHOWN && "Showing only the end of the output. Download it to see the rest.");
    if (follows) screen.scrollTop = screen.scrollHeight;
  }

  const download = async () => save(`${id}.log`, await get(address, { read: (response) => response.blob() }));
  return { element: card("Output", [cut, screen], action("Download output", download)), read };
}
