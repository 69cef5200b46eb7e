// A shared console that holds root's certificate and a backup.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { request } from "node:https";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import {
  CLUSTER,
  ctl,
  ctlAll,
  eventually,
  grant,
  leasesTab,
  put,
  scenario,
  serve,
  settings,
  stored,
} from "./harness.js";

const SHARED = [
  ...CLUSTER,
  "--login",
  "--allow-writes",
  "--allow-admin",
  `--tls-cert-file=${settings.server.cert}`,
  `--tls-key-file=${settings.server.key}`,
  `--backup-url=file://${settings.backup}/backup`,
  `--backup-key-file=${settings.backup}/key`,
  "--since=2001-01-01",
];
const ca = readFileSync(settings.server.ca);

/** Returns the status, the headers, and an iterator over the messages. */
async function post(url, name, body, headers = {}) {
  const sent = request(`${url}api/${name}`, { method: "POST", headers, ca, agent: false }).end(
    JSON.stringify(body),
  );
  const [response] = await once(sent, "response");
  const lines = createInterface(response)[Symbol.asyncIterator]();
  const next = async () => JSON.parse((await lines.next()).value ?? "null");
  return { status: response.statusCode, headers: response.headers, next, close: () => response.destroy() };
}

/** Returns the status and the first message, as text. */
async function ask(...args) {
  const response = await post(...args);
  const message = await response.next();
  response.close();
  return `${response.status} ${JSON.stringify(message)}`;
}

async function logIn(url, name, password = "pw") {
  const { status, headers } = await post(url, "login", { name, password });
  assert.equal(status, 200);
  assert.match(headers["set-cookie"][0], /^__Host-.*; Path=\/; HttpOnly; SameSite=Strict; Secure$/);
  return { cookie: headers["set-cookie"][0].split(";")[0] };
}

/** Returns the problem that ends a stream, and fails if an event comes before it. */
async function ending(stream) {
  for (;;) {
    const message = await stream.next();
    if (message.problem) return message;
    assert.deepEqual(message.events, []);
  }
}

async function logInAs(tab, name, password = "pw") {
  await tab.find("textbox", "User").fill(name);
  await tab.page.getByLabel("Password").fill(password);
  await tab.click("button", "Log in");
}

const addUser = (name) => ctlAll(`user add ${name}:pw`, `user grant-role ${name} team`);

test("nobody gets in without authentication in the cluster", async (t) => {
  const { url } = await serve(t, SHARED);
  ctlAll("user add root:pw", "role add root", "user grant-role root root");
  assert.match(await ask(url, "login", { name: "root", password: "pw" }), /^401 .*Authentication is off/);

  ctlAll("role add team", "role grant-permission team readwrite /team/ --prefix", "auth enable");
  // The key "a" is also in the backup.
  ctl("role", "grant-permission", "team", "read", "a");
  addUser("ann");
  for (const [name, password] of [
    ["", ""],
    ["root", ""],
    ["", "pw"],
    ["root", "wrong"],
    ["nobody", "pw"],
  ]) {
    assert.match(await ask(url, "login", { name, password }), /^401 .*name or the password is wrong/);
  }
});

test("each route needs a live session and the own origin, and gives a visitor no more than their user", async (t) => {
  const revision = put("/secret/key", "hidden");
  const lease = grant(600);
  put("/team/key", "v");
  const [DENIED, ROOT, NO_BACKUP] = [/no permission/, /Only the role root/, /needs a continuous backup/];
  const secret = { key: "/secret/key", prefix: "/secret/" };
  const step = { action: "revokeLease", id: lease };
  const routes = {
    session: [{}, /^200 .*"hasBackup":false.*"user":"ann"|^200 .*"user":"ann".*"hasBackup":false/],
    rights: [{}, /"isRoot":false/],
    overview: [{}, ROOT],
    compare: [{}, ROOT],
    load: [{}, ROOT],
    quotas: [{}, ROOT],
    keys: [secret, DENIED],
    value: [secret, DENIED],
    revision: [secret, DENIED],
    history: [secret, DENIED],
    moment: [{ time: "1s ago" }, NO_BACKUP],
    groups: [{ prefix: "/team/", fromBackup: true }, NO_BACKUP],
    versions: [{ key: "a" }, NO_BACKUP],
    preview: [{ ...secret, isPrefix: false, revision }, DENIED],
    upload: [{ file: btoa(ctl("export", "/secret/")), overwrite: true }, DENIED],
    transfer: [{ from: "/secret/", to: "/team/", isFolder: true, isRename: true, overwrite: true }, DENIED],
    apply: [{ plan: 0 }, /has been used or replaced/],
    write: [{ ...secret, revision, change: "delete" }, DENIED],
    countFolder: [secret, DENIED],
    deleteFolder: [{ ...secret, revision, count: 1 }, DENIED],
    export: [secret, DENIED],
    // Releases of etcd differ in who may ask for leases.
    leases: [{}, /^200|no permission/],
    lease: [{ id: lease }, /^200/],
    access: [{}, /"isPartial":true/],
    describeStep: [step, ROOT],
    executeStep: [step, ROOT],
    changes: [secret, DENIED],
    activity: [secret, DENIED],
    search: [{ text: "key" }, /"isRestricted":true/],
    space: [secret, DENIED],
  };
  const source = readFileSync(new URL("../../src/api/mod.rs", import.meta.url), "utf8");
  assert.deepEqual(
    Object.keys(routes).sort(),
    Array.from(source.matchAll(/"(\w+)" =>/g), ([, name]) => name).sort(),
  );

  const { url } = await serve(t, SHARED);
  const { url: hasty } = await serve(t, [...SHARED, "--session-timeout=1s"]);
  const [root, ann, expired] = [
    await logIn(url, "root"),
    await logIn(url, "ann"),
    await logIn(hasty, "root"),
  ];
  // What root has read is now in the console.
  const fromBackup = { key: "a", revision: 4, timeline: 1 };
  assert.match(await ask(url, "overview", {}, root), /^200/);
  assert.match(await ask(url, "versions", { key: "a" }, root), /^200 \[\{/);
  assert.match(await ask(url, "value", fromBackup, root), /^200 \{/);
  const { plan } = await (await post(url, "transfer", routes.transfer[0], root)).next();
  routes.apply[0].plan = plan;
  await sleep(1100);

  for (const [name, [body, expected]] of Object.entries(routes)) {
    assert.match(await ask(url, name, body), /^401 .*"needsLogin":true/, name);
    assert.match(await ask(hasty, name, body, expired), /^401 .*"needsLogin":true/, name);
    const answer = await ask(url, name, body, ann);
    assert.match(answer, expected, name);
    assert.doesNotMatch(answer, new RegExp(`hidden|${btoa("hidden")}|^200.*"/secret`), name);
  }
  for (const name of [...Object.keys(routes), "login", "logout"]) {
    for (const foreign of [{ origin: "https://example.com" }, { "sec-fetch-site": "same-site" }]) {
      assert.match(
        await ask(url, name, routes[name]?.[0] ?? {}, { ...root, ...foreign }),
        /^403 .*another site/,
        name,
      );
    }
  }
  assert.match(await ask(url, "value", fromBackup, ann), NO_BACKUP);
  assert.equal(stored("/secret/key"), "hidden");
  assert.match(ctl("lease", "list"), new RegExp(lease));
});

test("sessions and watches end when the cluster no longer accepts their user", async (t) => {
  const { url } = await serve(t, SHARED);
  const watch = async (session) => {
    const stream = await post(url, "changes", { prefix: "/team/" }, session);
    assert.deepEqual((await stream.next()).events, []);
    return stream;
  };

  // Go etcd drops only one token of a user whose password changes.
  addUser("bob");
  const sessions = [await logIn(url, "bob"), await logIn(url, "bob")];
  const streams = await Promise.all(sessions.map(watch));
  ctl("user", "delete", "bob");
  ctl("user", "add", "bob:other");
  ctl("user", "grant-role", "bob", "team");
  put("/team/news", "v");
  for (const stream of streams) assert((await ending(stream)).problem);
  for (const session of sessions)
    await eventually(async () => assert.match(await ask(url, "session", {}, session), /^401/));

  addUser("eve");
  const eve = await logIn(url, "eve");
  const revoked = await watch(eve);
  ctl("user", "revoke-role", "eve", "team");
  put("/team/later", "v");
  assert((await ending(revoked)).problem);
  ctl("user", "grant-role", "eve", "root");
  assert.match(await ask(url, "overview", {}, eve), /^200/);
  ctl("user", "revoke-role", "eve", "root");
  assert.match(await ask(url, "overview", {}, eve), /^401 .*lost the role root/);

  const ann = await logIn(url, "ann");
  const loggedOut = await watch(ann);
  await ask(url, "logout", {}, ann);
  assert((await ending(loggedOut)).needsLogin);
  assert.match(await ask(url, "session", {}, ann), /^401/);

  const stays = await logIn(url, "ann");
  ctl("auth", "disable");
  assert.match(await ask(url, "value", { key: "/secret/key" }, stays), /^401 .*Authentication is off/);
  ctl("auth", "enable");
  assert.match(await ask(url, "session", {}, stays), /^401/);
});

test("one visitor's failures and sessions do not lock out others", async (t) => {
  const { url } = await serve(t, SHARED);
  const [root, first] = [await logIn(url, "root"), await logIn(url, "ann")];
  for (let n = 0; n < 8; n++) await logIn(url, "ann");
  assert.match(await ask(url, "session", {}, first), /^401/);
  assert.match(await ask(url, "session", {}, root), /^200/);

  const attempt = (name, password) => ask(url, "login", { name, password });
  for (let n = 0; n < 5; n++) assert.match(await attempt("ann", "guess"), /^401/);
  assert.match(await attempt("ann", "pw"), /^429 .*Wait a minute/);
  assert.match(await attempt("root", "pw"), /^200/);
});

test("guesses through a proxy lock nobody out, whatever address it names", async (t) => {
  const { url } = await serve(t, [...SHARED, "--behind-tls-proxy"]);
  const attempt = (password) =>
    ask(url, "login", { name: "ann", password }, { "x-forwarded-for": "203.0.113.7" });
  for (let n = 0; n < 6; n++) assert.match(await attempt("guess"), /^401/);
  assert.match(await attempt("pw"), /^200/);
});

test("unread answers hold back only their user, and end with their session", async (t) => {
  put("/team/nested", `${"[".repeat(100)}${"0,".repeat(70_000)}0${"]".repeat(100)}`);
  const { url } = await serve(t, SHARED);
  const [first, second, root] = [await logIn(url, "ann"), await logIn(url, "ann"), await logIn(url, "root")];
  // One after the other, the first answer could time out before the last is ready.
  const unread = await Promise.all(
    Array.from({ length: 6 }, async () => {
      const sent = request(`${url}api/value`, { method: "POST", headers: first, ca, agent: false });
      return (await once(sent.end('{"key":"/team/nested"}'), "response"))[0];
    }),
  );

  let isAnswered = false;
  const waiting = ask(url, "session", {}, second).finally(() => (isAnswered = true));
  for (let n = 0; n < 5; n++) assert.match(await ask(url, "session", {}, root), /^200/);
  assert(!isAnswered);
  await ask(url, "logout", {}, first);
  assert.match(await waiting, /^200/);
  await assert.rejects(unread[0].toArray(), /aborted/);
  for (const response of unread) response.destroy();
  ctl("del", "/team/nested");
});

test("polls and live views write to the cluster only for new data", async (t) => {
  const { url } = await serve(t, SHARED);
  const [ann, root] = [await logIn(url, "ann"), await logIn(url, "root")];
  const poll = (session) => ask(url, "revision", { key: "/team/idle" }, session);
  // Reads of the status need no entry.
  const index = () => JSON.parse(ctl("endpoint", "status", "-w=json"))[0].Status.raftIndex;
  const stream = await post(url, "changes", { prefix: "/team/" }, ann);
  for (const session of [ann, ann, root, root]) await poll(session);

  const before = index();
  for (let n = 0; n < 6; n++) {
    assert.deepEqual((await stream.next()).events, []);
    assert.deepEqual([await poll(ann), await poll(root)], ["200 0", "200 0"]);
  }
  assert.equal(index(), before);
  stream.close();

  ctl("auth", "disable");
  put("/team/idle", "v");
  assert.match(await poll(root), /^401 .*Authentication is off/);
  ctl("auth", "enable");
});

test("all sessions share one sample of the load", async (t) => {
  const { url } = await serve(t, SHARED);
  const sessions = [await logIn(url, "root"), await logIn(url, "root"), await logIn(url, "root")];
  const samples = await Promise.all(sessions.map((session) => ask(url, "load", {}, session)));
  assert.match(samples[0], /^200/);
  assert.equal(new Set(samples).size, 1);
});

scenario("load has a slow writer first, although three sessions poll", async (tab) => {
  await tab.open("load", SHARED);
  await logInAs(tab, "root");
  const url = new URL("/", tab.url).href;
  const others = [await logIn(url, "root"), await logIn(url, "root")];
  let rounds = 0;
  await eventually(async () => {
    ctl("--user=ann:pw", "put", "/team/slow", "v");
    await Promise.all([sleep(2000), ...others.map((session) => ask(url, "load", {}, session))]);
    assert(++rounds > 3, "the polling has not added up yet");
    // Go etcd does not count clients, so its first row is a prefix.
    assert.match((await tab.texts("td.wide"))[0], /^(ann@|\/team\/)/);
  });
});

scenario("load has a refused client before the polling of the console", async (tab) => {
  addUser("ivy");
  await tab.open("load", SHARED);
  await logInAs(tab, "root");
  let rounds = 0;
  await eventually(async () => {
    assert.throws(() => ctl("--user=ivy:pw", "get", "/secret/key"), /permission denied/);
    await sleep(2000);
    assert(++rounds > 3, "the polling has not added up yet");
    // Go etcd does not count clients.
    const first = (await tab.texts("td.wide")).find((name) => /^(ivy|root)@/.test(name));
    assert.doesNotMatch(first ?? "", /^root@/);
  });
});

scenario("a user who is deleted under a live view learns why it ends", async (tab) => {
  addUser("gus");
  await tab.open("keys?folder=/team/", SHARED);
  await logInAs(tab, "gus");
  await tab.shows("Waiting for changes");
  ctl("user", "delete", "gus");
  put("/team/withheld", "v");
  await tab.shows(/the user may have been deleted. Log in/);
  assert.doesNotMatch(await tab.page.content(), /withheld|Try again to continue/);
});

scenario("a page starts afresh when another user logs in after its session", async (tab) => {
  await tab.open("keys?key=/secret/key", SHARED);
  await logInAs(tab, "root");
  await tab.find("button", "Edit").waitFor();
  await tab.page.context().clearCookies();
  await logInAs(tab, "ann");
  await tab.shows(/ann @ .*\/team\//);
  assert.doesNotMatch(tab.page.url() + (await tab.page.content()), /secret|no permission/);
});

scenario("a page keeps nothing of its user when another one logs in", async (tab) => {
  await tab.open("keys?key=/secret/key", SHARED);
  await logInAs(tab, "root");
  await tab.click("button", "Edit");
  await tab.page.locator(".cm-content:focus").waitFor();
  await tab.page.keyboard.type("unsaved ");

  // The cookie changes without a message to this page.
  const body = JSON.stringify({ name: "ann", password: "pw" });
  await tab.page.evaluate((body) => fetch("/api/login", { method: "POST", body }).then(() => {}), body);
  await tab.shows(/(Another user has logged in with this browser|The session has ended). Log in/);
  await logInAs(tab, "ann");
  await tab.shows(/ann @ .*\/team\//);
  assert.doesNotMatch(tab.page.url() + (await tab.page.content()), /secret|unsaved|no permission/);
});

scenario("a new login of the same user forgets what was read with lost permissions", async (tab) => {
  addUser("max");
  ctl("user", "grant-role", "max", "root");
  await tab.open("space", SHARED);
  await logInAs(tab, "max");
  await tab.shows("/secret/");
  await tab.shows("Measured at");

  ctl("user", "revoke-role", "max", "root");
  await tab.go("access");
  await logInAs(tab, "max");
  await tab.lists("dialog.login", []);
  await tab.shows("Only your own user");
  await tab.go("space");
  await tab.lists("header nav a", ["Keys", "Space", ...leasesTab("--user=max:pw"), "Access"]);
  await tab.shows(/Only the role root may read the whole database.*Measured at/);
  assert.doesNotMatch(await tab.page.content(), /secret|Log in to continue/);
});

scenario("visitors log in as themselves, and keep an edit through a new login", async (tab) => {
  await tab.open("keys?key=/team/key", SHARED);
  await logInAs(tab, "ann", "wrong");
  await tab.shows("The name or the password is wrong");
  await tab.audit();
  await logInAs(tab, "ann", "pw");
  await tab.lists(".code", ["v"]);
  await tab.lists("header nav a", ["Keys", "Space", ...leasesTab("--user=ann:pw"), "Access"]);
  await tab.audit();
  assert.deepEqual(
    await tab.page.evaluate(() => [document.cookie, localStorage.length, sessionStorage.length]),
    ["", 0, 0],
  );

  await tab.click("button", "Edit");
  await tab.page.locator(".cm-content:focus").waitFor();
  await tab.page.keyboard.type("my ");
  await tab.page.context().clearCookies();
  await logInAs(tab, "ann", "pw");
  await tab.lists("dialog.login", []);
  await tab.confirm("Review");
  await tab.confirm("Write");
  await tab.lists(".code", ["my v"]);

  await tab.go("keys?folder=/team/");
  await tab.shows("Waiting for changes");
  await tab.page.evaluate(() => fetch("/api/logout", { method: "POST" }).then(() => {}));
  await logInAs(tab, "ann", "pw");
  await tab.lists("dialog.login", []);
  await tab.shows("Waiting for changes");
  put("/team/resumed", "v");
  await tab.lists("td.wide", ["resumed"]);

  const [other] = await Promise.all([
    tab.page.waitForEvent("popup"),
    tab.page.evaluate(() => void open("#/access")),
  ]);
  await other.getByText("Only your own user").waitFor();
  await tab.click("button", "Log out");
  await other.getByText("The session has ended").waitFor();
  await other.close();
  await logInAs(tab, "root", "pw");
  await tab.shows("1 of 1 member responding");
});
