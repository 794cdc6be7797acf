// Users and roles.

import assert from "node:assert/strict";
import { MARKUP } from "../support/browser.js";
import { base64 } from "../support/cluster.js";

/** @import { Flow } from "../support/browser.js" */

/** @type {Flow} */
export async function usersAndRolesAreManaged(tab, cluster) {
  const [user, role] = [`user ${MARKUP}`, `role ${MARKUP}`];
  const permissions = async () =>
    /** @type {{ perm?: object[] }} */ (await cluster.post("auth/role/get", { role })).perm;
  await tab.visit("access");
  await tab.press("Add role");
  await tab.dialog.getByLabel("Name").fill(role);
  await tab.confirm("Add");
  await tab.press(`Grant: ${role}`);
  await tab.dialog.getByLabel("Access").selectOption("Read and write");
  await tab.dialog.getByLabel("Key or prefix").fill("/team/");
  await tab.confirm("Grant");
  assert.deepEqual(await permissions(), [
    { permType: "READWRITE", key: base64("/team/"), range_end: base64("/team0") },
  ]);

  await tab.sees("/team/", tab.card("Roles"));
  await tab.press("Add user");
  await tab.dialog.getByLabel("Name").fill(user);
  await tab.dialog.getByLabel("Password", { exact: true }).fill("first");
  await tab.confirm("Add");
  await tab.press(`Roles: ${user}`);
  await tab.dialog.getByLabel(role).check();
  await tab.confirm("Save");
  await tab.sees(role, tab.card("Users"));
  await tab.checkAccessible();
  await tab.press(`Password: ${user}`);
  await tab.dialog.getByLabel("New password").fill("second");
  await tab.confirm("Change");
  if (cluster.hasAuth) await cluster.post("auth/authenticate", { name: user, password: "second" });

  await tab.press(/^Revoke: prefix \/team\//);
  await tab.confirm("Revoke");
  assert.equal(await permissions(), undefined);
  for (const subject of [`user ${user}`, `role ${role}`]) {
    await tab.press(`Delete: ${subject}`);
    await tab.confirm("Delete");
  }
  await assert.rejects(permissions(), /role name not found/);
  await assert.rejects(cluster.post("auth/user/get", { name: user }), /user name not found/);
}

/** @type {Flow} */
export async function tenantsAreListed(tab, cluster) {
  if (!cluster.hasAuth) return;
  cluster.instarctl("tenant", "create", "red", "--max-keys=2");
  await cluster.put("/red/one", "1");
  await tab.visit("access");
  await tab.sees("/red/", tab.card("Tenants"));
  await tab.sees("1 of 2", tab.card("Tenants"));
  await tab.checkAccessible();
  cluster.instarctl("tenant", "delete", "red", "--yes");
}
