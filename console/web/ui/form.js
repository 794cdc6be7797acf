// Fields, forms and dialogs. A form that fails shows the error and keeps what the user typed.

import { fill, h } from "./dom.js";
import { isAbort, problem, report, toast } from "./feedback.js";

/** @import { Attributes, Child } from "./dom.js" */

const LITERAL = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
let ids = 0;

/** @param {Attributes} [attributes] */
export const input = (attributes) => h("input", { type: "text", ...LITERAL, ...attributes });

/** @param {string} value @param {Attributes} [attributes] */
export function textarea(value, attributes) {
  return Object.assign(h("textarea", { rows: 4, ...LITERAL, ...attributes }), { value });
}

/**
 * @param {[value: string, text: string][]} choices @param {string} [chosen]
 * @param {Attributes} [attributes]
 */
export function select(choices, chosen, attributes = {}) {
  const options = choices.map(([value, text]) =>
    h("option", { value, selected: value === chosen }, text),
  );
  return h("select", attributes, options);
}

/** @param {string} name @param {HTMLElement} control @param {Child} [hint] */
export function field(name, control, hint) {
  control.id = `field-${++ids}`;
  if (hint) control.setAttribute("aria-describedby", `${control.id}-hint`);
  const below = hint && h("p", { class: "hint", id: `${control.id}-hint` }, hint);
  return h("div", "field", h("label", { for: control.id }, name), control, below);
}

/** @param {string} name @param {boolean} [checked] */
export function checkbox(name, checked = false) {
  const box = h("input", { type: "checkbox", checked });
  return { box, element: h("label", "check", box, name) };
}

/** @param {Child} text @param {string} [kind] */
export const submit = (text, kind = "primary") =>
  h("button", { type: "submit", class: kind }, text);

/** @param {Child} fields @param {Child} buttons @param {() => unknown} action */
export function form(fields, buttons, action) {
  const errors = h("div", "errors");
  const run = async () => {
    if (element.ariaBusy) return;
    element.ariaBusy = "true";
    fill(errors);
    try {
      await action();
    } catch (error) {
      // The user may have closed the dialog or left the page in the meantime.
      if (!element.isConnected) report(error);
      else if (!isAbort(error)) fill(errors, problem(error));
    }
    element.ariaBusy = null;
  };
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    void run();
  };
  const element = h("form", { onsubmit }, fields, errors, h("footer", "actions", buttons));
  return element;
}

/**
 * Runs a step of a dialog's action that Cancel stops, by aborting the signal.
 * @typedef {<T>(step: (signal: AbortSignal) => Promise<T>) => Promise<T>} Cancellable
 */

/**
 * Asks for input or confirmation, and runs the action. Outside its cancellable steps the action goes
 * on when the dialog closes, and the user is told so. Resolves when the dialog has closed and the
 * action has ended, with whether the action succeeded and the user is still on the page.
 * @param {{ title: string, verb: string, kind?: string, isWide?: boolean, isFinal?: boolean }} texts
 *   A final dialog only reports, so it has no Cancel.
 * @param {Child} fields @param {(cancellable: Cancellable) => unknown} action
 * @returns {Promise<boolean>}
 */
export async function ask({ title, verb, kind, isWide, isFinal }, fields, action) {
  const [closed, address] = [new AbortController(), location.hash];
  let [isTooLate, succeeded] = [false, Promise.resolve(false)];
  const cancel = h("button", { type: "button" }, "Cancel");
  const setTooLate = (/** @type {boolean} */ value) => {
    isTooLate = value;
    cancel.textContent = value ? "Close" : "Cancel";
  };
  /** @type {Cancellable} */
  const cancellable = async (step) => {
    setTooLate(false);
    const result = await step(closed.signal);
    closed.signal.throwIfAborted();
    setTooLate(true);
    return result;
  };
  const run = async () => {
    setTooLate(true);
    try {
      await action(cancellable);
    } finally {
      setTooLate(false);
    }
    close();
  };
  const body = form(fields, [!isFinal && cancel, submit(verb, kind)], () => {
    const running = run();
    // The form shows the error.
    succeeded = running.then(() => true).catch(() => false);
    return running;
  });
  const attributes = { "class": isWide && "large", "aria-label": title };
  const dialog = h("dialog", attributes, h("h2", "", title), body);
  // The event `close` comes later, and a step could begin in between.
  const close = () => {
    if (closed.signal.aborted) return;
    if (isTooLate) toast(`${title}: it is too late to cancel. The request was sent.`, "bad");
    closed.abort();
    dialog.close();
    dialog.remove();
  };
  cancel.onclick = dialog.oncancel = dialog.onclose = close;
  addEventListener("hashchange", close, { signal: closed.signal });
  document.body.append(dialog);
  dialog.showModal();
  await new Promise((resolve) => closed.signal.addEventListener("abort", resolve));
  return (await succeeded) && address === location.hash;
}

/** @param {string} title @param {string} verb @param {Child} text @param {() => unknown} action */
export function confirmDanger(title, verb, text, action) {
  return ask({ title, verb, kind: "danger" }, h("p", "", text), action);
}

/** @param {HTMLInputElement} picker */
export function chosenFile(picker) {
  const file = picker.files?.[0];
  if (!file || file.size === 0) throw new Error("Choose a file that is not empty.");
  return file;
}

/**
 * Lets the browser save a file.
 * @param {string} name @param {Blob} content
 */
export function saveFile(name, content) {
  const href = URL.createObjectURL(content);
  h("a", { href, download: name }).click();
  // The browser reads the address after the click has returned.
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
