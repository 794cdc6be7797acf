// What users have typed and not saved. A draft outlives its page until it is saved or discarded, so
// following a link loses nothing, and the browser asks before it closes the tab.

/**
 * A new store of drafts.
 * @template Draft @returns {Map<string, Draft>}
 */
export function draftStore() {
  /** @type {Map<string, Draft>} */
  const drafts = new Map();
  addEventListener("beforeunload", (event) => drafts.size > 0 && event.preventDefault());
  return drafts;
}
