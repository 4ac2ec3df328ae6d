// What the screens with lists and actions have in common.

import { Code } from "./api.js";
import { alertBox, h, replace, waiting } from "./dom.js";

/**
 * Shows what `read` returns, and a message if it fails: `refusal` if the user may not see it. Returns the function that reads
 * again.
 */
export function refreshable(main, title, signal, read, refusal = "You may not see this.") {
  const content = h("div", {}, waiting());
  replace(main, h("h1", { class: "unseen" }, title), content);
  const refresh = async () => {
    try {
      replace(content, await read(refresh));
    } catch (error) {
      if (signal.aborted) return;
      const isRefused = error.code === Code.permissionDenied;
      replace(content, isRefused ? h("p", { class: "message" }, refusal) : alertBox(error.message));
    }
  };
  refresh();
  return refresh;
}

/** Runs an action, then shows the new state. */
export const then = (run, refresh) => async (values) => {
  await run(values);
  await refresh();
};
