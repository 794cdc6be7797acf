// The dialog of a job that the member plans: it shows the plan, and writes only what it has shown.

import { LONG, call } from "../../api/client.js";
import { count, counted } from "../../lib/format.js";
import { fill, h } from "../../ui/dom.js";
import { isAbort, problem, toast } from "../../ui/feedback.js";
import { ask, checkbox } from "../../ui/form.js";
import { block, loading, notice } from "../../ui/parts.js";

/** @import { Child } from "../../ui/dom.js" */
/** @typedef {{ job: Api.Job, file?: Blob }} Request */

/** @param {Api.Plan} plan */
function others({ kept, leased, conflicts }) {
  return [
    kept > 0 && `${count(kept)} kept with another value`,
    leased > 0 && `${count(leased)} skipped for their leases`,
    conflicts > 0 && `${count(conflicts)} skipped`,
  ].filter(Boolean);
}

export class Preview {
  element = h("div", "stack");
  #skip = checkbox("Skip those keys");
  #large = checkbox("Write one large revision");
  #request;
  #loading = new AbortController();
  /** @type {Promise<(Request & { plan: Api.Plan }) | undefined>} */
  #shown = Promise.resolve(undefined);

  /** @param {() => Request | undefined} request The job, once the fields describe one. */
  constructor(request) {
    this.#request = request;
  }

  /** Plans the job again. */
  refresh() {
    this.#loading.abort();
    const { signal } = (this.#loading = new AbortController());
    this.#skip.box.checked = this.#large.box.checked = false;
    const load = async () => {
      const request = this.#request();
      fill(this.element, request && loading());
      if (!request) return undefined;
      const plan = await call(
        "plan",
        { job: request.job },
        { ...LONG, signal, file: request.file },
      );
      signal.throwIfAborted();
      fill(this.element, this.#describe(plan));
      return { ...request, plan };
    };
    return (this.#shown = load().catch((error) => {
      if (!isAbort(error)) fill(this.element, problem(error));
      return undefined;
    }));
  }

  /** @param {Api.Plan} plan */
  #describe(plan) {
    const large = "Some watchers and standbys do not accept a revision of this size.";
    return [
      h(
        "p",
        "",
        "Writes ",
        h("strong", "", counted(plan.written, "key")),
        " in one revision",
        others(plan).map((text) => `; ${text}`),
        ".",
      ),
      plan.lines.length > 0 && block("Some of the keys", plan.lines.join("\n")),
      plan.conflicts > 0 && plan.written > 0 && this.#skip.element,
      plan.is_large && [
        notice("warn", "This is larger than a request", large),
        this.#large.element,
      ],
    ];
  }

  /**
   * Resolves with whether the plan was written.
   * @param {{ title: string, verb: string, isWide?: boolean }} texts @param {Child} fields
   */
  async ask(texts, fields) {
    void this.refresh();
    const isDone = await ask(texts, [fields, this.element], async (cancellable) =>
      this.#write(await cancellable(() => this.#shown)),
    );
    this.#loading.abort();
    return isDone;
  }

  /** @param {(Request & { plan: Api.Plan }) | undefined} shown */
  async #write(shown) {
    if (!shown) throw new Error("Nothing was written.");
    const { job, file, plan } = shown;
    if (plan.conflicts > 0 && !this.#skip.box.checked) {
      throw new Error(
        `Nothing was written, because ${counted(plan.conflicts, "key")} would be skipped.`,
      );
    }
    if (plan.is_large && !this.#large.box.checked) throw new Error("Confirm the large revision.");
    try {
      // Closing the dialog cannot stop a write that was sent, so its result is always reported.
      await call("plan", { job, digest: plan.digest }, { ...LONG, file });
    } catch (error) {
      void this.refresh();
      throw error;
    }
    toast(`${[`Wrote ${counted(plan.written, "key")}`, ...others(plan)].join("; ")}.`);
  }
}
