// Shows the progress and the result of what the user started. Every error ends up here.

import { Code, hasCode, isOutage, messageOf } from "../api/error.js";
import { sentence } from "../lib/messages.js";
import { poll, sleep } from "../lib/time.js";
import { withMemberNames } from "../state/cluster.js";
import { autofocus, fill, h, patch } from "./dom.js";
import { icon } from "./icons.js";
import { loading, notice, prose, state } from "./parts.js";

/** @import { Child } from "./dom.js" */

const TOAST_MS = 5000;
const ACTION_TOAST_MS = 60_000;
const KEPT_TOASTS = 3;
const RETRY_MS = 2000;

export const toasts = h("div", { class: "toasts", role: "status" });
// The page grows by their height, so that the user can scroll out a button that they cover.
new ResizeObserver(() => {
  document.documentElement.style.setProperty("--toasts", `${toasts.offsetHeight}px`);
}).observe(toasts);

/**
 * An error stays until it is dismissed, a success with a button for a minute, and any other success
 * until the next toast at the latest.
 * @param {string} text @param {"good" | "bad"} [tone] @param {Child} [action] A button.
 */
export function toast(text, tone = "good", action = undefined) {
  const remove = () => shown.remove();
  const close = h(
    "button",
    { "class": "plain", "aria-label": "Dismiss", "onclick": remove },
    icon("cross"),
  );
  const shown = h(
    "div",
    `toast ${tone}${action ? " offer" : ""}`,
    icon(tone === "good" ? "check" : "warning"),
    h("p", "", prose(text)),
    action,
    close,
  );
  toasts.querySelector(".good:not(.offer)")?.remove();
  for (const other of toasts.querySelectorAll(".bad")) {
    if (other.textContent === shown.textContent) other.remove();
  }
  toasts.append(shown);
  const others = toasts.querySelectorAll(".toast:not(.offer)");
  if (others.length > KEPT_TOASTS) others[0].remove();
  if (tone === "good") setTimeout(remove, action ? ACTION_TOAST_MS : TOAST_MS);
}

/** @param {unknown} error */
const worded = (error) => sentence(withMemberNames(messageOf(error)));

/**
 * Whether the user cancelled, or left the page.
 * @param {unknown} error
 */
export const isAbort = (error) => error instanceof DOMException && error.name === "AbortError";

/**
 * The error of an action that has no form.
 * @param {unknown} error
 */
export function report(error) {
  if (!isAbort(error)) toast(worded(error), "bad");
}

/**
 * The error of an action, next to its form.
 * @param {unknown} error
 */
export function problem(error) {
  const advice = isOutage(error) && "A change may still have been applied: check before you retry.";
  return h("div", { role: "alert" }, notice("bad", prose(worded(error)), advice));
}

/**
 * The error of a read, in place of its content.
 * @param {unknown} error
 */
export function failure(error) {
  if (hasCode(error, Code.PermissionDenied)) {
    return state("lock", "Permission denied", "Your roles do not allow you to read this.");
  }
  const text = prose(worded(error));
  if (!isOutage(error)) return state("warning", "The request failed", text);
  return state("warning", "Not available at the moment", text, "The console keeps retrying.");
}

// A request can end between the two clicks of a double click, and the second can even land on the
// button of the next step.
addEventListener(
  "click",
  (event) => {
    const pressed = event.target instanceof Element && event.target.closest("button:not(.plain)");
    if (event.detail < 2 || !pressed) return;
    event.preventDefault();
    event.stopPropagation();
  },
  { capture: true },
);

/**
 * A button. It is busy while its action runs, and an error becomes a toast.
 * @param {Child} text @param {() => unknown} action @param {string} [kind] Its classes.
 * @param {string} [name] For screen readers, if the text does not say what it acts on.
 */
export function button(text, action, kind = "", name = undefined) {
  /** @param {Event} event */
  const onclick = async ({ currentTarget: self }) => {
    if (!(self instanceof HTMLElement) || self.ariaBusy) return;
    self.ariaBusy = self.ariaDisabled = "true";
    try {
      await action();
    } catch (error) {
      report(error);
    }
    self.ariaBusy = self.ariaDisabled = null;
  };
  const attributes = { "type": "button", "class": kind || undefined, "aria-label": name };
  return h("button", { ...attributes, onclick: (event) => void onclick(event) }, text);
}

/**
 * An element that shows what `load` returns. It retries during an outage.
 * @param {AbortSignal} signal @param {() => Promise<Child>} load
 */
export function loaded(signal, load) {
  const element = h("div", "stack", loading());
  const attempt = async () => {
    while (!signal.aborted) {
      try {
        fill(element, await load());
        return autofocus(element);
      } catch (error) {
        if (signal.aborted) return;
        fill(element, failure(error));
        if (!isOutage(error)) return;
        await sleep(RETRY_MS, signal);
      }
    }
  };
  void attempt();
  return element;
}

/**
 * An element that polls `load`. The rules of `patch` apply to what that returns.
 * @param {AbortSignal} signal @param {() => number} intervalMs @param {() => Promise<Child>} load
 */
export function live(signal, intervalMs, load) {
  const element = h("div", "stack", loading());
  let [started, shown] = [0, 0];
  const refresh = async () => {
    const number = ++started;
    const content = await load().catch(failure);
    // A slow poll must not overwrite the refresh that followed an action.
    if (number > shown && !signal.aborted) patch(element, content);
    shown = Math.max(shown, number);
  };
  void poll(() => refresh().then(intervalMs), signal);
  return { element, refresh: () => void refresh() };
}
