// Follows a module's log on this member.

import { follow } from "../../api/client.js";
import { isOutage } from "../../api/error.js";
import { count, counted } from "../../lib/format.js";
import { sleep } from "../../lib/time.js";
import { fill, h } from "../../ui/dom.js";
import { failure } from "../../ui/feedback.js";
import { badge, card, muted, state } from "../../ui/parts.js";

const KEPT_LINES = 500;
const RETRY_MS = 1000;
/** The log scrolls with new lines while the user is this close to its end. */
const FOLLOW_PIXELS = 40;

/** @param {HTMLElement} log @param {Api.LogLine[]} lines */
function append(log, lines) {
  const isAtEnd = log.scrollHeight - log.scrollTop - log.clientHeight < FOLLOW_PIXELS;
  for (const { level = "", text, index } of lines.slice(-KEPT_LINES)) {
    log.append(
      h(
        "div",
        { "data-level": level },
        muted(index && count(index)),
        h("span", "level", level),
        h("span", "", text),
      ),
    );
  }
  while (log.children.length > KEPT_LINES) log.firstElementChild?.remove();
  if (isAtEnd) log.scrollTop = log.scrollHeight;
}

/** @param {string} name @param {AbortSignal} signal */
export function logsView(name, signal) {
  const log = h("div", { "class": "log", "role": "log", "tabindex": 0, "aria-label": "Log lines" });
  const [status, ending] = [h("span"), h("div")];
  const show = async () => {
    while (!signal.aborted) {
      fill(status, badge("good", "Following"));
      // A new stream starts with the buffered lines again.
      fill(log);
      fill(
        ending,
        state("file", "No log lines yet", "Lines appear here as the module writes them."),
      );
      try {
        for await (const { lines = [], dropped } of follow(
          "Module/Logs",
          { name, follow: true, tail: KEPT_LINES },
          signal,
        )) {
          if (dropped)
            append(log, [{ level: "warn", text: `${counted(dropped, "line")} dropped` }]);
          append(log, lines);
          if (log.children.length > 0) fill(ending);
        }
      } catch (error) {
        fill(ending, failure(error));
        if (!isOutage(error)) return fill(status, badge("bad", "Ended"));
      }
      fill(status, badge("warn", "Connecting"));
      await sleep(RETRY_MS, signal);
    }
  };
  void show();
  return card("Log on this member", status, log, ending);
}
