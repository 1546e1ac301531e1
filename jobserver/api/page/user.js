// Who uses the page. A login is kept by this tab, until it is closed or the user logs out.

import { fill, h } from "./dom.js";
import { problem } from "./errors.js";
import { get } from "./requests.js";
import { card, field, form } from "./widgets.js";

/** The answer of GET /me; null until somebody has logged in. */
export let user = null;

export const may = (permission) => user?.permissions.includes(permission) ?? false;

export async function identify() {
  user = await get("me");
}

export function forget() {
  sessionStorage.removeItem("authorization");
  user = null;
}

export function loginView(entered) {
  const trouble = h("div");

  async function submit({ name, secret }) {
    const basic = btoa(String.fromCharCode(...new TextEncoder().encode(`${name}:${secret}`)));
    sessionStorage.setItem("authorization", name ? `Basic ${basic}` : `Bearer ${encodeURI(secret.trim())}`);
    try {
      await identify();
      entered();
    } catch (error) {
      forget();
      const message = name ? "Invalid user name or password." : "Invalid token. To use a password, enter a user name.";
      fill(trouble, problem(error.status === 401 ? { message } : error));
    }
  }

  return h(
    "div.login",
    card(
      "Log in",
      form(
        submit,
        field("Name", h("input", { name: "name", autocomplete: "username", autocapitalize: "off", autofocus: true })),
        field(
          "Password or token",
          h("input", { name: "secret", type: "password", autocomplete: "current-password", required: true }),
          "To log in with a token, leave the name empty.",
        ),
        trouble,
        h("button.primary", "Log in"),
      ),
    ),
  );
}
