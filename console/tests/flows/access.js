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
export async function tenantsAreManaged(tab, cluster) {
  if (!cluster.hasAuth) return;
  const [tenants, roles] = [tab.card("Tenants"), tab.card("Roles")];
  await tab.visit("access");
  for (const name of ["red", "blue"]) {
    await tab.press("Add tenant");
    await tab.dialog.getByLabel("Name").fill(`${name} `);
    await tab.dialog.getByLabel("Keys").fill("2");
    await tab.confirm("Add");
    await tab.sees(`/${name}/`, tenants);
  }
  assert.equal(await roles.getByRole("button", { name: "Delete: role red" }).count(), 0);
  await cluster.put("/red/one", "1", await cluster.lease(3600));
  await tab.press("Limits: red");
  await tab.dialog.getByLabel("Keys").fill("1");
  await tab.confirm("Save");
  await tab.sees("Full", tenants);
  await tab.checkAccessible();
  const limit = tenants.getByText("Size").first().locator("..");
  assert.equal(await limit.evaluate((line) => line.clientHeight < 30), true);

  await cluster.post("auth/user/add", { name: "rita", password: "secret" });
  await cluster.post("auth/user/grant", { user: "rita", role: "red" });
  await tab.page.reload();
  await tab.press("Roles: rita");
  await tab.dialog.getByLabel("blue").check();
  await tab.press("Save", tab.dialog);
  await tab.sees("only one tenant", tab.dialog);
  await tab.dialog.getByLabel("red").uncheck();
  await tab.confirm("Save");
  const user = /** @type {{ roles: string[] }} */ (
    await cluster.post("auth/user/get", { name: "rita" })
  );
  assert.deepEqual(user.roles, ["blue"]);

  await tab.press("Delete: tenant blue");
  await tab.dialog.getByLabel("name to confirm").fill("blue");
  cluster.instarctl("tenant", "delete", "blue", "--yes");
  cluster.instarctl("tenant", "create", "blue");
  await tab.press("Delete", tab.dialog);
  await tab.sees("another tenant", tab.dialog);
  await tab.press("Cancel", tab.dialog);

  for (const name of ["red", "blue"]) {
    await tab.press(`Delete: tenant ${name}`);
    await tab.dialog.getByLabel("name to confirm").fill(name);
    if (name === "blue") await tab.dialog.getByLabel("Keep its keys").check();
    await tab.confirm("Delete");
  }
  await tab.sees("No tenants");
  await tab.sees("/blue/", roles);
  assert.equal(await cluster.count("/red/"), 0);
}
