// The view in which a module's settings are edited. They are saved only if nobody else has changed
// them since they were read, which the server checks.

import { LONG, call } from "../../api/client.js";
import { Code, hasCode } from "../../api/error.js";
import { go } from "../../lib/route.js";
import { mayAdminister } from "../../state/session.js";
import { fill, h } from "../../ui/dom.js";
import { draftStore } from "../../ui/drafts.js";
import { button, loaded, toast } from "../../ui/feedback.js";
import { ask, form, submit } from "../../ui/form.js";
import { card, notice } from "../../ui/parts.js";
import { diffView } from "../../ui/value.js";
import { activationForm, settingsText } from "./fields.js";
import { find, forForm, missing } from "./parts.js";
import { procedures } from "./procedure.js";

/** @typedef {ReturnType<typeof activationForm> & { base: Api.Module }} Draft */

/** @type {Map<string, Draft>} By the module's name. */
const drafts = draftStore();

/**
 * Resolves with whether the changes were saved.
 * @param {Api.Module} seen @param {Api.Activation} changes
 */
async function save({ name, digest, enabled, settings_version = "" }, changes) {
  const request = { name, expected_settings_version: settings_version };
  if (!changes.grants && !changes.failure_policy) {
    await forForm(call("Module/Configure", { ...request, settings: changes.settings }, LONG));
    return true;
  }
  // Only an activation can change these two, and it enables the module.
  const activate = () => forForm(call("Module/Activate", { ...request, digest, ...changes }, LONG));
  if (enabled) return activate().then(() => true);
  const text = "The module is disabled. A change of its grants or failure policy also enables it.";
  return ask({ title: `Enable ${name}`, verb: "Save and enable" }, h("p", "", text), activate);
}

/**
 * The roles and procedures in the settings that do not exist, and so allow nothing.
 * @param {Api.Module} module @param {AbortSignal} signal
 */
async function unknownNames({ name, settings }, signal) {
  const allowed = settings?.permissions?.roles ?? [];
  if (allowed.length === 0) return [];
  const { roles = [] } = await call("Auth/RoleList", {}, { signal });
  const known = (await procedures(name, signal))?.map((it) => it.name);
  return allowed.flatMap(({ role, procedures = [] }) => [
    !roles.includes(role) && notice("warn", `There is no role ${role}`),
    ...procedures
      .filter((procedure) => known && !known.includes(procedure.split("/")[0]))
      .map((procedure) => notice("warn", `The module lists no procedure ${procedure}`)),
  ]);
}

/** @param {Api.Module} module @param {AbortSignal} signal */
function editor(module, signal) {
  const { name } = module;
  const kept = drafts.get(name);
  const draft = kept ?? { ...activationForm(name, module), base: module };
  const conflict = h("div", "stack");
  const leave = () => {
    drafts.delete(name);
    go();
  };
  /** @param {Api.Module} base The version that the user has seen. */
  const saveOver = async (base) => {
    const now = (await find(name, signal)).module;
    try {
      if (!(await save({ ...base, enabled: now?.enabled }, draft.read()))) return;
    } catch (error) {
      if (!hasCode(error, Code.Aborted) || !now) throw error;
      return showConflict(now);
    }
    toast("The settings are saved.");
    leave();
  };
  /** @param {Api.Module} theirs */
  const showConflict = async (theirs) => {
    const advice = "Nothing was saved. Overwriting replaces only the fields that you have changed.";
    const change = await diffView("Their change", settingsText(draft.base), settingsText(theirs));
    const buttons = [button("Discard mine", leave), submit("Overwrite with mine", "danger")];
    fill(
      conflict,
      h(
        "div",
        { role: "alert" },
        notice("warn", "Conflict: somebody has changed the module", advice),
      ),
      card(
        "Their change",
        "",
        form(change, buttons, () => saveOver(theirs)),
      ),
    );
    conflict.scrollIntoView({ block: "nearest" });
  };
  const attributes = {
    class: "stack",
    disabled: !mayAdminister(),
    oninput: () => void drafts.set(name, draft),
  };
  const buttons = mayAdminister() && [button("Discard", leave), submit("Save")];
  return [
    kept && notice("info", "These are your unsaved changes"),
    conflict,
    card(
      "",
      "",
      form(h("fieldset", attributes, draft.fields), buttons, () => saveOver(draft.base)),
    ),
  ];
}

/** @param {string} name @param {AbortSignal} signal */
export function settingsView(name, signal) {
  return loaded(signal, async () => {
    const { module } = await find(name, signal);
    if (module) return [await unknownNames(module, signal), editor(module, signal)];
    drafts.delete(name);
    return missing();
  });
}
