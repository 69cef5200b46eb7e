// Views follow the cluster or say that they are stale, and searches and values agree with what is stored.
import assert from "node:assert/strict";
import { CLUSTER, ctl, ctlAll, eventually, numbered, put, putAll, scenario, settings } from "./harness.js";

const ROWS = "[role=treeitem]";
const JSON_VALUE = '{"mode":"fast","id":12345678901234567890123}';
const STALE = "This may be out of date. It was read on";

scenario("a search of values goes on at an earlier revision", async (tab) => {
  const revision = put("/m/key", "needle");
  put("/m/key", "hay");
  await tab.open("keys?find=values&prefix=needle");
  await tab.shows("Found in 0 keys");
  await tab.find("textbox", "Earlier moment").fill(String(revision));
  await tab.click("button", "Show");
  await tab.lists(".matches a", ["/m/key"]);
});

scenario("a word in the place of a revision is explained", async (tab) => {
  await tab.open("keys");
  await tab.find("textbox", "Earlier moment").fill("abc");
  await tab.click("button", "Show");
  await tab.shows("This is not a revision.");
});

scenario("a key in the place of a lease is explained", async (tab) => {
  await tab.open("leases?id=/m/key");
  await tab.shows("This is not the ID of a lease.");
});

for (const [text, key] of [
  ['"mode": "fast"', "/j/json"],
  ["ärger", "/j/text"],
  ["id: 12345678901234567890123", "/j/json"],
]) {
  scenario(`the search finds ${text} as the viewer shows it`, async (tab) => {
    put("/j/json", JSON_VALUE);
    put("/j/text", "Ärger");
    await tab.open("keys?find=values");
    await tab.find("searchbox").fill(text);
    await tab.lists(".matches a", [key]);
  });
}

scenario("long numbers stay exact in YAML", async (tab) => {
  put("/j/json", JSON_VALUE);
  await tab.open("keys?key=/j/json&format=yaml");
  await tab.lists(".code", ["id: 12345678901234567890123 mode: fast"]);
});

scenario("the tree follows the deletion of an open folder", async (tab) => {
  putAll(["/d/a/1", "/d/b/1", "/d/kept"]);
  await tab.open("keys?prefix=/d/&folder=/d/a/");
  await tab.lists(ROWS, ["a/ 1", "1", "b/ 1", "kept"]);
  await tab.shows("Waiting for changes");
  ctl("del", "/d/a/", "--prefix");
  await tab.lists("[aria-level='1']", ["b/ 1", "kept"]);
  await tab.shows(/Read at [\d:]+/);
});

scenario("the history and the tree follow an open key", async (tab) => {
  await tab.open("keys?prefix=/d/&key=/d/b/1&tab=history");
  await tab.lists("td .badge", ["created"]);
  put("/d/b/1", "new");
  await tab.lists("td .badge", ["version 2", "created"]);
  ctl("del", "/d/b/", "--prefix");
  await tab.lists(ROWS, ["kept"]);
  await tab.shows("This key does not exist");
});

scenario("a long folder keeps its rows when a key is saved", async (tab) => {
  putAll(numbered(250, (n) => `/long/${n}`));
  await tab.open("keys?prefix=/long/", [...CLUSTER, "--allow-writes"]);
  await tab.click("treeitem", "Show more 150 keys left");
  await tab.click("treeitem", "Show more 50 keys left");
  await tab.click("treeitem", "0240");
  await tab.click("button", "Edit");
  await tab.page.locator(".cm-content:focus").waitFor();
  await tab.page.keyboard.type("new ");
  await tab.confirm("Review");
  // This row shows that the tree has been read again.
  put("/long/0250", "v");
  await tab.confirm("Write");
  await tab.lists(ROWS, numbered(251, String));
});

scenario("a view is marked as stale while the console hangs", async (tab) => {
  await tab.open("keys?key=/d/kept");
  await tab.lists(".code", ["v"]);
  tab.child.kill("SIGSTOP");
  try {
    await tab.shows(STALE);
  } finally {
    tab.child.kill("SIGCONT");
  }
  await tab.lists(".stale", []);
});

scenario("the members are marked as stale while one of them hangs", async (tab) => {
  await tab.open("overview");
  await tab.shows("3 of 3 members responding");
  process.kill(settings.pids[2], "SIGSTOP");
  try {
    await tab.shows(/Members This may be out of date. The members were asked \d+ s ago/);
  } finally {
    process.kill(settings.pids[2], "SIGCONT");
  }
  await tab.lists(".stale", []);
});

/** Opens the overview of a shared console, causes an outage, and expects an unknown state. */
async function showsUnknownAfter(tab, outage) {
  await tab.open("overview", [...CLUSTER, "--login", "--command-timeout=3s"]);
  await tab.find("textbox", "User").fill("root");
  await tab.page.getByLabel("Password").fill("pw");
  await tab.click("button", "Log in");
  await tab.shows("3 of 3 members responding");
  outage();
  await tab.shows(new RegExp(`etcdctl status shows which members are down.*${STALE}.*Cluster Unknown`));
  assert.doesNotMatch((await tab.texts("main"))[0], /Healthy|3 of 3|No problems found/);
}

scenario("a shared console without its only endpoint shows the state as unknown", async (tab) => {
  ctlAll("user add root:pw", "role add root", "user grant-role root root", "auth enable");
  try {
    await showsUnknownAfter(tab, () => process.kill(settings.pids[0], "SIGSTOP"));
  } finally {
    process.kill(settings.pids[0], "SIGCONT");
  }
  await tab.shows("3 of 3 members responding");
});

scenario("a shared console without a quorum shows the state as unknown", async (tab) => {
  await showsUnknownAfter(tab, () => settings.pids.slice(1).forEach((pid) => process.kill(pid, "SIGKILL")));
  await tab.audit();

  await tab.page.context().clearCookies();
  await tab.page.getByLabel("Password").fill("pw");
  await tab.click("button", "Log in");
  await eventually(async () => assert.match((await tab.texts("dialog.login"))[0], /etcdctl status shows/));
});
