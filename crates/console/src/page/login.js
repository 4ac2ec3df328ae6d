// The form for name and password.

import { NO_QUORUM, logIn, session } from "./api.js";
import { alertBox, h, replace } from "./dom.js";
import { clock } from "./format.js";

const noLeader = () =>
  `Logging in needs a leader, and this member reached none at ${clock(Date.now())}. Check that most members run, and try again.`;

/** Shows the form until somebody has logged in, then calls `done`. `draftOwner` is a user whose unsaved work is kept. */
export function showLogin(main, done, draftOwner) {
  const problem = h("div", {}, session.isProvisional && alertBox(noLeader()));
  const button = h("button", { class: "primary" }, "Log in");
  const name = h("input", { id: "user", name: "username", autocomplete: "username", autocapitalize: "none", required: true });
  const password = h("input", { id: "password", type: "password", autocomplete: "current-password", required: true });
  const submit = async (event) => {
    event.preventDefault();
    button.disabled = true;
    replace(problem);
    try {
      await logIn(name.value, password.value);
      await done();
    } catch (error) {
      replace(problem, alertBox(explain(error)));
      password.select();
    } finally {
      button.disabled = false;
    }
  };
  replace(
    main,
    h(
      "form",
      { class: "login panel", onsubmit: submit },
      h("h1", {}, "Log in"),
      draftOwner &&
        h("p", { class: "message" }, `Your login has expired. Log in as ${draftOwner} to continue with what you typed.`),
      h("label", { for: "user" }, "User"),
      name,
      h("label", { for: "password" }, "Password"),
      password,
      !isSecureContext &&
        h("p", { class: "message warn" }, "This connection has no TLS: others on the network can read your password."),
      problem,
      button,
      h("p", { class: "quiet" }, "The users of the cluster, as in ", h("code", {}, "kvorumctl --user"), "."),
    ),
  );
  name.focus();
}

function explain({ message }) {
  if (message.includes("authentication failed")) return "Wrong user or password.";
  return message === NO_QUORUM ? noLeader() : message;
}
