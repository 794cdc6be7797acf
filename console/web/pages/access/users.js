// The table of users, and the dialogs that change them.

import { call } from "../../api/client.js";
import { nameLabel } from "../../lib/bytes.js";
import { go } from "../../lib/route.js";
import { mayAdminister } from "../../state/session.js";
import { h } from "../../ui/dom.js";
import { button, toast } from "../../ui/feedback.js";
import { ask, checkbox, confirmDanger, field, input } from "../../ui/form.js";
import { badge, card, muted, row, state, table } from "../../ui/parts.js";

/** @import { Column } from "../../ui/parts.js" @typedef {{ name: string, roles: string[] }} User */

/** @type {Column[]} */
const COLUMNS = ["User", "Roles", ["Actions", "controls"]];

const passwordInput = () =>
  input({ type: "password", required: true, autocomplete: "new-password" });

/** @param {HTMLInputElement} name */
export function typedName({ value }) {
  if (value.trim() === "") throw new Error("Enter a name.");
  return value.trim();
}

function addUser() {
  const [name, password] = [input({ required: true }), passwordInput()];
  const none = checkbox("No password: the user signs in with a client certificate");
  none.box.onchange = () => (password.disabled = none.box.checked);
  return ask(
    { title: "Add a user", verb: "Add" },
    [field("Name", name), field("Password", password), none.element],
    () => {
      const no_password = none.box.checked;
      return call("Auth/UserAdd", {
        name: typedName(name),
        password: no_password ? "" : password.value,
        options: { no_password },
      });
    },
  );
}

/** @param {string} name */
function changePassword(name) {
  const password = passwordInput();
  return ask(
    { title: `Password of ${name}`, verb: "Change" },
    field("New password", password),
    async () => {
      await call("Auth/UserChangePassword", { name, password: password.value });
      toast("The password is changed.");
    },
  );
}

/** @param {string} name @param {string[]} all @param {string[]} tenants */
async function changeRoles(name, all, tenants) {
  const { roles = [] } = await call("Auth/UserGet", { name });
  // The root role can be granted without having been added.
  const choices = [...new Set(["root", ...all, ...roles])].map((role) => ({
    role,
    ...checkbox(nameLabel(role), roles.includes(role)),
  }));
  const held = new Set(roles);
  return ask(
    { title: `Roles of ${name}`, verb: "Save" },
    choices.map((it) => it.element),
    async () => {
      if (choices.filter(({ role, box }) => box.checked && tenants.includes(role)).length > 1) {
        throw new Error("Nothing was changed: a user can have the role of only one tenant.");
      }
      // Roles are revoked first, since a user can have only one tenant. The root role is revoked
      // last, since users may be changing their own.
      const turn = (/** @type {typeof choices[0]} */ { role, box }) =>
        box.checked ? 1 : role === "root" ? 2 : 0;
      const changed = choices.filter(({ role, box }) => box.checked !== held.has(role));
      for (const { role } of changed.toSorted((a, b) => turn(a) - turn(b))) {
        if (held.has(role)) await call("Auth/UserRevokeRole", { name, role });
        else await call("Auth/UserGrantRole", { user: name, role });
        if (!held.delete(role)) held.add(role);
      }
    },
  );
}

/** @param {string} name */
function deleteUser(name) {
  return confirmDanger(
    `Delete user ${name}`,
    "Delete",
    "The user's clients lose access at once.",
    () => call("Auth/UserDelete", { name }),
  );
}

/**
 * A button for a dialog, after which the page is loaded again.
 * @param {string} text @param {() => Promise<boolean>} dialog @param {string} [subject]
 * @param {string} [kind]
 */
export function change(text, dialog, subject, kind = "") {
  const run = async () => (await dialog()) && go();
  return mayAdminister() && button(text, run, `small ${kind}`, subject && `${text}: ${subject}`);
}

/** @param {User[]} users @param {string[]} roleNames @param {string[]} tenants */
export function usersCard(users, roleNames, tenants) {
  const rows = users.map(({ name, roles }) => {
    const held = roles.map((role) => badge(role === "root" ? "warn" : "neutral", nameLabel(role)));
    const actions = [
      change("Roles", () => changeRoles(name, roleNames, tenants), name),
      change("Password", () => changePassword(name), name),
      change("Delete", () => deleteUser(name), `user ${name}`, "risky"),
    ];
    return row(COLUMNS, name, [
      h("strong", "", nameLabel(name)),
      held.length > 0 ? h("div", "actions", held) : muted("None"),
      actions,
    ]);
  });
  const none = state(
    "user",
    "No users yet",
    "Start with a user named root, and give it the root role.",
  );
  return card(
    "Users",
    change("Add user", addUser),
    rows.length > 0 ? table("Users", COLUMNS, rows) : none,
  );
}
