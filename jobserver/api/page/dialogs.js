// Dialogs: they say what an action does before it is done, and show what went wrong.

import { fill, h } from "./dom.js";
import { problem } from "./errors.js";
import { changed } from "./requests.js";
import { button, form, notice, row } from "./widgets.js";

/** Asks before an action. `act` gets the values of the named controls in `body`, and may return a sentence about its success. */
export function confirm({ title, body, verb, danger = false, act }) {
  const trouble = h("div");
  const go = h(danger ? "button.danger" : "button.primary", verb);
  const cancel = button("Cancel", () => dialog.close(), { autofocus: danger });
  const dialog = open(title, form(submit, body, trouble, row(cancel, go)));

  async function submit(values) {
    if (go.disabled) return;
    go.disabled = true;
    fill(cancel, "Close"); // what was sent cannot be taken back
    fill(trouble, h("p.waiting", "Working …"));
    try {
      const said = await act(values);
      dialog.close();
      if (said) notice(said);
    } catch (error) {
      if (dialog.open) fill(trouble, problem(error));
      else tell(`${verb} failed`, problem(error));
    }
    go.disabled = false;
    changed();
  }
}

export function tell(title, ...body) {
  const dialog = open(title, h("div.stack", body, row(button("Close", () => dialog.close()))));
  return dialog;
}

/** A button for an action that needs no question. It rests until `act` is done. */
export function action(text, act, attributes) {
  return button(
    text,
    async ({ currentTarget }) => {
      currentTarget.disabled = true;
      await act().catch((error) => tell(`${text} failed`, problem(error)));
      currentTarget.disabled = false;
      changed();
    },
    attributes,
  );
}

/** Shows a dialog, and returns it. */
export function open(title, content) {
  const dialog = h("dialog", { "aria-label": title, onclose: () => dialog.remove() }, h("h2", title), content);
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}
