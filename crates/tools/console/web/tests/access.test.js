// What a restricted user sees, and how root changes access.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { setTimeout as sleep } from "node:timers/promises";
import {
  CLUSTER,
  ctl,
  ctlAll,
  grant,
  leasesTab,
  numbered,
  put,
  putAll,
  scenario,
  settings,
  stored,
} from "./harness.js";

const ADMIN = [...CLUSTER, "--allow-admin"];
const AS_ANN = [
  `--endpoints=${settings.endpoint}`,
  "--command-timeout=30s",
  ...settings.tlsOfAnn,
  "--allow-writes",
  "--allow-admin",
];
const ACTIONS = ".detail > .bar:is(:first-child, .folder) button";

ctlAll("user add root:pw", "role add root", "user grant-role root root", "auth enable");

/** Opens the dialog of a step, fills its form, and checks the command. */
async function review(tab, button, fields, command) {
  await tab.click("button", button);
  for (const [label, value] of Object.entries(fields)) {
    const select = tab.find("combobox", label);
    if (["Role", "Permission"].includes(label)) await select.selectOption(value);
    else await tab.find("dialog").getByLabel(label, { exact: true }).fill(value);
  }
  if (Object.keys(fields).length) await tab.confirm("Review");
  await tab.shows(new RegExp(`etcdctl --cacert=.*root.key ${command}( |$)`));
}

async function change(tab, ...args) {
  await review(tab, ...args);
  await tab.page.locator("dialog .primary").click();
  await tab.lists("dialog", []);
}

scenario("root manages users, roles and leases, and sees each command", async (tab) => {
  await tab.open("access", [...CLUSTER, "--allow-writes"]);
  await tab.shows("everything");
  await tab.lists("main button", []);

  const twice = (password) => ({ Password: password, "Password again": password });
  await tab.open("access", ADMIN);
  await change(tab, "Add user", { Name: "bob", ...twice("first") }, "user add bob");
  await change(tab, "Add role", { Name: "web team" }, "role add 'web team'");
  const prefix = { "Prefix, or nothing for all keys": "/web/", Permission: "readwrite" };
  await change(
    tab,
    "Grant prefix to web team",
    prefix,
    "role grant-permission --prefix 'web team' readwrite /web/",
  );
  await change(tab, "Grant role to bob", { Role: "web team" }, "user grant-role bob 'web team'");
  await change(tab, "Set password of bob", twice("second"), "user passwd bob");
  await tab.audit();
  await tab.page.setViewportSize({ width: 390, height: 800 });
  const overflows = (tables) => tables.map((table) => table.scrollWidth > table.clientWidth);
  assert.deepEqual(await tab.page.locator(".access .scroll").evaluateAll(overflows), [false, false]);
  await tab.page.setViewportSize({ width: 1280, height: 800 });
  assert.equal(ctl("--user=bob:second", "put", "/web/a", "v"), "OK\n");

  await change(
    tab,
    "Revoke permission /web/ from web team",
    {},
    "role revoke-permission --prefix 'web team' /web/",
  );
  assert.doesNotMatch(ctl("role", "get", "web team"), /\/web\//);
  await change(tab, "Revoke role web team from bob", {}, "user revoke-role bob 'web team'");
  assert.doesNotMatch(ctl("user", "get", "bob"), /web team/);
  await change(tab, "Delete role web team", {}, "role delete 'web team'");
  await change(tab, "Delete user bob", {}, "user delete bob");
  assert.deepEqual([ctl("user", "list"), ctl("role", "list")], ["root\n", "root\n"]);

  ctl("user", "add", "eve", "--no-password");
  await tab.page.reload();
  await review(tab, "Set password of eve", twice("none"), "user passwd eve");
  await tab.confirm("Set password");
  await tab.shows("This user was created without a password");
  await tab.confirm("Cancel");

  await review(tab, "Delete user root", {}, "user delete root");
  await tab.shows("This would lock out the last root");
  await tab.audit();
  await tab.confirm("Delete user");
  await tab.shows("the user root must exist");
  await tab.confirm("Cancel");

  const lease = grant(600);
  put("/leased", "v", `--lease=${lease}`);
  await tab.go(`leases?id=${lease}`);
  await review(tab, "Revoke lease", {}, `lease revoke ${lease}`);
  await tab.shows("This deletes 1 key.");
  await tab.confirm("Revoke lease");
  await tab.shows("This lease has ended");
  assert.equal(stored("/leased"), "");
});

async function submitPasswords(tab, ...passwords) {
  for (const [at, label] of ["Password", "Password again"].entries()) {
    const field = tab.find("dialog").getByLabel(label, { exact: true });
    await field.selectText();
    await field.pressSequentially(passwords[at]);
  }
  await tab.confirm("Review");
}

scenario("a long password is explained", async (tab) => {
  await tab.open("access", ADMIN);
  await tab.click("button", "Add user");
  await tab.find("textbox", "Name").fill("carl");
  await submitPasswords(tab, "x".repeat(73), "x".repeat(73));
  await tab.shows("The password has more than 72 bytes");
});

scenario("a mistyped password is explained, and can be typed again", async (tab) => {
  await tab.open("access", ADMIN);
  await tab.click("button", "Add user");
  await tab.find("textbox", "Name").fill("carl");
  await submitPasswords(tab, "secret", "secert");
  await tab.shows("The passwords differ");
  await submitPasswords(tab, "secret", "secret");
  await tab.shows("user add carl");
  await tab.confirm("Add user");
  await tab.lists("dialog", []);
  assert.match(ctl("--user=carl:secret", "user", "get", "carl"), /carl/);
});

for (const [button, fields, warning] of [
  ["Grant role to dora", { Role: "root" }, "This lets dora read and write all keys"],
  ["Grant prefix to wide", { Permission: "write" }, "the users of this role write all keys: dora."],
  ["Delete role wide", {}, "These users lose the permissions of this role: dora."],
]) {
  scenario(`“${button}” says whom it affects`, async (tab) => {
    ctlAll("user add dora:pw", "role add wide", "user grant-role dora wide");
    tab.t.after(() => ctlAll("user delete dora", "role delete wide"));
    await tab.open("access", ADMIN);
    await review(tab, button, fields, "(user|role)");
    await tab.shows(warning);
  });
}

scenario("a restricted user sees their own folders and actions", async (tab) => {
  ctlAll(
    "user add ann --no-password",
    "role add team",
    "role grant-permission team readwrite /apps/web/ --prefix",
    "role grant-permission team readwrite /apps/empty/ --prefix",
    "role grant-permission team read /apps/db/host",
    "role grant-permission team read /many/0010 /many/0115",
    "user grant-role ann team",
  );
  putAll(["/apps/web/a", "/apps/web/b", "/apps/db/host", "/apps/db/password", "/apps/other/a", "/secret"]);
  putAll(numbered(120, (n) => `/many/${n}`));
  await tab.open("keys", AS_ANN);
  await tab.lists("[role=treeitem]", ["/apps/ 3", "/many/ 105"]);
  await tab.lists("header nav a", [
    "Overview",
    "Keys",
    "Space",
    ...leasesTab(...settings.tlsOfAnn),
    "Access",
  ]);
  await tab.shows("Waiting for changes");
  putAll(["/secret", "/apps/web/a"]);
  await tab.lists("td.wide", ["/apps/web/a"]);

  await tab.click("treeitem", "/apps/ 3");
  await tab.lists("[role=treeitem]", ["/apps/ 3", "db/ 1", "empty/", "web/ 2", "/many/ 105"]);
  await tab.lists(ACTIONS, ["Pause", "Upload"]);
  await tab.click("treeitem", "web/ 2");
  await tab.lists(ACTIONS, ["Pause", "Download", "Upload", "Copy to", "Rename", "Delete folder"]);
  await tab.audit();
  await tab.click("button", "Rename");
  await tab.find("textbox", "New name").fill("/many/0020/");
  await tab.confirm("Preview");
  await tab.shows("This user has no permission for the key /many/0020/a");
  await tab.confirm("Cancel");

  await tab.go("keys?key=/apps/db/host");
  await tab.lists(ACTIONS, ["Copy to"]);
  await tab.go("keys?prefix=/many/");
  await tab.page.getByRole("treeitem", { name: "Show more" }).click();
  await tab.lists("[role=treeitem]", numbered(115, String).slice(10));
  await tab.go("space");
  await tab.shows("in 108 keys");
  await tab.go("access");
  await tab.shows("Only your own user and roles are shown");
  await tab.lists("main button", []);

  await tab.go("keys?folder=/apps/web/");
  await tab.shows("Waiting for changes");
  ctl("user", "revoke-role", "ann", "team");
  put("/apps/web/later", "v");
  await tab.shows("This user has no permission for that.");
});

// A member ends the watch at its next change, before the console would notice the loss in an idle moment.
for (const [loss, command, cause] of [
  ["role", "user revoke-role ivy team", /no permission for that/],
  ["user", "user delete ivy", /the user may have been deleted/],
]) {
  scenario(`a busy live view that loses its ${loss} names the cause`, async (tab) => {
    if (loss === "role") ctl("user", "add", "ivy:pw");
    ctl("user", "grant-role", "ivy", "team");
    await tab.open("keys?folder=/apps/web/", [...CLUSTER, "--user=ivy:pw"]);
    await tab.shows("Waiting for changes");
    const put = [settings.etcdctl, ...CLUSTER, "put", "/apps/web/a", "v"];
    const writer = spawn("sh", ["-c", 'while "$@"; do :; done', "sh", ...put], { stdio: "ignore" });
    tab.t.after(() => writer.kill());
    await tab.shows(/\d+ changes/);
    ctlAll(command);
    await sleep(1000);
    writer.kill();
    await tab.shows(cause);
    assert.doesNotMatch((await tab.texts("main"))[0], /ended the watch/);
  });
}

scenario("the review warns of a grant that takes away, and of likely mistakes", async (tab) => {
  ctlAll("role add narrowed", "role grant-permission narrowed readwrite /narrowed/ --prefix");
  await tab.open("access", ADMIN);
  const grant = (prefix) => [
    "Grant prefix to narrowed",
    { "Prefix, or nothing for all keys": prefix, Permission: "read" },
  ];
  const addUser = (name) => ["Add user", { Name: name, Password: "pw", "Password again": "pw" }];
  for (const [step, warning] of [
    [grant("/narrowed/"), "no longer lets users write there"],
    [grant("/team/*"), "The asterisk is no wildcard"],
    [addUser("console"), "would get the permissions of this user"],
    [addUser("joe "), "ends with white space"],
    [addUser("j".repeat(300)), "too long for a certificate"],
  ]) {
    await review(tab, ...step, ".*");
    await tab.shows(warning);
    await tab.confirm("Cancel");
  }
});
