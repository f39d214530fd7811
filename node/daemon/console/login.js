// The login form, for a node with users or with a token.

import { hasLogin, json, setLogin, sleep } from "./api.js";
import { card, failure, field, fill, h } from "./dom.js";

/**
 * Returns the session, once the node accepts the visitor.
 * @type {(main: HTMLElement) => Promise<any>}
 */
export async function logIn(main) {
  for (;;) {
    try {
      return await json("console/session");
    } catch (error) {
      if (error.status === 401) {
        setLogin(await ask(main, error.challenge === "Bearer", hasLogin() && error));
      } else {
        fill(main, failure(error));
        await sleep(2000);
      }
    }
  }
}

/** @type {(main: HTMLElement, wantsToken: boolean, error: Error | false) => Promise<string>} */
function ask(main, wantsToken, error) {
  const user = h("input", { name: "user", autocomplete: "username", autocapitalize: "off", required: true });
  const secret = h("input", { name: "password", type: "password", autocomplete: "current-password", required: true });
  return new Promise((resolve) => {
    const onsubmit = (event) => {
      event.preventDefault();
      const login = new TextEncoder().encode(`${user.value}:${secret.value}`);
      resolve(wantsToken ? `Bearer ${secret.value}` : `Basic ${btoa(String.fromCharCode(...login))}`);
    };
    const fields = wantsToken ? field("Token", secret) : [field("User", user), field("Password", secret)];
    const form = h("form", { onsubmit }, error && failure(error), fields, h("button", { class: "primary" }, "Sign in"));
    fill(main, h("div", { class: "login" }, card("Sign in", form)));
    (wantsToken ? secret : user).focus();
  });
}
