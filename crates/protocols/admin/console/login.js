// The login form, with a password or through the identity provider, and the end of a session.

import { keptRenewal, logIn, logOut, send } from "./api.js";
import { beginLogin, configuredProvider, revoke } from "./provider.js";
import { leavePage } from "./route.js";
import { fill, h } from "./ui/dom.js";
import { field, valuesOf } from "./ui/form.js";
import { button, messageOf, notice } from "./ui/parts.js";

/** @param {string} reason why the user must log in; may be empty @param {() => void} onLogin */
export function loginForm(reason, onLogin) {
  const result = h("div", { className: "optional", role: "alert" }, reason !== "" && notice("warn", reason));
  const showError = (/** @type {unknown} */ error) => fill(result, notice("bad", messageOf(error)));
  const form = h(
    "form",
    "stack",
    field("User", "user", { required: true, autocomplete: "username", autocapitalize: "none" }),
    field("Password", "password", { required: true, type: "password", autocomplete: "current-password" }),
    result,
    h("button", "primary", "Log in"),
  );
  form.onsubmit = (event) => {
    event.preventDefault();
    const { user, password } = valuesOf(form);
    logIn(user, password).then(onLogin, showError);
  };
  configuredProvider().then((provider) => {
    if (provider) form.append(button("Log in with single sign-on", () => beginLogin(provider).catch(showError)));
  });
  return form;
}

export async function endSession() {
  leavePage();
  const renewal = keptRenewal();
  try {
    await (renewal ? revoke(renewal) : send("delete", "/session", {}));
    logOut("");
  } catch (error) {
    const server = renewal ? "identity provider" : "node";
    logOut(`This browser is logged out, but the ${server} did not confirm it. ${messageOf(error)}`);
  }
}
