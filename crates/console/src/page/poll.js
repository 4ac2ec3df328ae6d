// Repeats calls while somebody looks at them.

/**
 * Runs `work` at once and then again, `milliseconds` after it ended, until `signal`. A tab that is not visible asks
 * nothing.
 */
export async function poll(milliseconds, signal, work) {
  while (!signal.aborted) {
    await work();
    await pause(milliseconds, signal);
    await visible(signal);
  }
}

export const pause = (milliseconds, signal) =>
  new Promise((resolve) => {
    const end = () => (clearTimeout(timer), signal.removeEventListener("abort", end), resolve());
    const timer = setTimeout(end, milliseconds);
    signal.addEventListener("abort", end);
  });

const visible = (signal) =>
  new Promise((resolve) => {
    if (!document.hidden) return resolve();
    document.addEventListener("visibilitychange", resolve, { once: true, signal });
    signal.addEventListener("abort", resolve, { once: true });
  });
