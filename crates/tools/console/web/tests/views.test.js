// Space, load, leases, users and roles, of a cluster and of its snapshot.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { readFileSync, writeFileSync } from "node:fs";
import { CLUSTER, ctl, eventually, grant, numbered, put, putAll, scenario, settings } from "./harness.js";

const ROWS = "tbody tr";
const SPACE = ["big/ 75 % 300 B 300 B 0 B 0 B 3 3", "hot/ 25 % 300 B 100 B 200 B 0 B 1 5"];
const USERS = ["ann reader read prefix /s/big/", "root root everything"];
const ROLES = ["reader ann read prefix /s/big/", "root root everything"];

// Each key has 100 bytes with its value. Three of the five versions of the hot key remain.
putAll(["/s/big/1", "/s/big/2", "/s/big/3"], "x".repeat(92));
ctl("compact", "--physical", String(numbered(5, () => put("/s/hot/1", "x".repeat(92)))[2]));
const lease = grant(7200);
["a", "b", "c", "d", "deleted", "detached"].forEach((name) => put(`/l/${name}`, "old", `--lease=${lease}`));
ctl("del", "/l/deleted");
put("/l/detached", "v");

/** Checks that no table has to be scrolled sideways in a narrow window. */
async function fitsPhone({ page }) {
  await page.setViewportSize({ width: 360, height: 800 });
  const hidden = (tables) => Math.max(...tables.map((table) => table.scrollWidth - table.clientWidth));
  await eventually(async () => assert.equal(await page.$$eval(".scroll", hidden), 0));
}

scenario("space shows what is large and what is written", async (tab) => {
  await tab.open("space?by=size");
  await tab.click("link", "/s/hot/");
  await tab.click("link", "/s/");
  await tab.lists(ROWS, SPACE);
  await tab.audit();
  await tab.click("link", "Writes");
  await tab.lists(".treemap > .tile > p", ["hot/ 5", "big/ 3"]);
  await tab.page.getByTitle("/s/hot/1: 5").click();
  await tab.shows("Version 5");

  await tab.go("space?prefix=/w/");
  await tab.shows("There are no keys here.");
  await tab.click("link", "Writes now");
  await tab.shows("Waiting for changes");
  putAll([...numbered(1500, (n) => `/w/a/${n}`), ...numbered(500, (n) => `/w/b/${n}`)]);
  await tab.shows(/2,000 changes.*a\/ 75 % 1,500 .*b\/ 25 % 500 /);
  await tab.click("link", "Keys");
  await tab.click("link", "Space");
  await tab.click("button", "Measure again");
  await tab.shows(/in 2,009 keys.*Measured at/);
});

scenario("space accounts for the whole file, with folders that have no live key", async (tab) => {
  put("/jobs/ci/1", "x".repeat(499_980));
  ctl("del", "/jobs/ci/1");
  await tab.open("space");
  await tab.shows(/Deleted keys, \d+ % 500 kB.*\/jobs\/ci\/1 \d+ % 500 kB 0 B 0 B 500 kB/);
  const response = await fetch(tab.url.replace("?", "api/space?"), { method: "POST", body: '{"prefix":""}' });
  const { file } = JSON.parse((await response.text()).trim().split("\n").at(-1));
  assert.equal(file.live + file.history + file.deleted + file.free + file.overhead, file.size);
});

scenario("the prefix that gets all writes is named, and not its keys", async (tab) => {
  await tab.open("space?prefix=/busy/&by=live");
  await tab.shows("Waiting for changes");
  const keys = numbered(50, (n) => `/busy/jobs/${n}`);
  putAll(keys);
  await tab.shows("50 changes");
  await tab.lists("td.wide", ["jobs/"]);
  ctl("del", "/busy/", "--prefix");
});

scenario("load names the busy prefix as text, and space has its quota", async (tab) => {
  await tab.open("load");
  await tab.click("link", "Bytes");
  const key = "/<b>\u202e/k";
  await eventually(async () => {
    put(key, "x".repeat(20_000));
    assert((await tab.texts("td a")).includes("/<b>\\xe2\\x80\\xae/"));
  });
  ctl("del", key);
  await tab.shows(
    settings.product === "Balsa" ? /Clients.*127\.0\.0\.1|are idle/ : "Go etcd and older Balsa",
  );
  await tab.audit();

  const quota = { pattern: "/*/", used_bytes: 900, live_bytes: 400, limit_bytes: 1000 };
  const json = ["/s/", "/w/"].map((prefix) => ({ prefix, ...quota }));
  await tab.page.route("**/api/quotas", (route) => route.fulfill({ json }));
  await tab.go("space?prefix=/s/&by=size");
  await tab.lists(ROWS, [...SPACE, "/s/ 900 B of 1 kB (90 %) 400 B /*/"]);
});

scenario("load ranks a slow writer before the metrics that the overview has asked for", async (tab) => {
  await tab.open("overview");
  await tab.shows("3 of 3 members responding");
  await tab.click("link", "Load");
  let rounds = 0;
  await eventually(async () => {
    put("/slow/key", "v");
    await sleep(2000);
    assert(++rounds > 4, "the polling has not added up yet");
    // Go etcd counts no keys for its methods, but a watch sees the writes.
    const [table, first] =
      settings.product === "Balsa" ? ["Methods", "KV/Put"] : ["Writes seen by a watch", "/slow/"];
    const names = await tab.texts(`[aria-label="${table}"] td.wide`);
    assert(
      names.includes(first) && !names.slice(0, names.indexOf(first)).includes("/metrics"),
      String(names),
    );
  });
  await fitsPhone(tab);
  ctl("del", "/slow/key");
});

scenario("leases have their time left and their keys", async (tab) => {
  await tab.open("keys?key=/l/a");
  await tab.click("link", lease);
  await tab.lists(ROWS, ["/l/a", "/l/b", "/l/c", "/l/d"]);
  await tab.click("link", "Leases");
  await tab.shows(new RegExp(`${lease} 1 h \\d+ min of 2 h /l/a /l/b /l/c and 1 more`));
  await fitsPhone(tab);
  await tab.audit();
  await tab.find("searchbox").fill("1234");
  await tab.page.keyboard.press("Enter");
  await tab.shows("This lease has ended");

  await tab.go(`leases?id=${BigInt(`0x${lease}`)}`);
  await tab.lists("h2", [`Lease ${lease}`]);
});

scenario("users and roles have their permissions, and missing ones are explained", async (tab) => {
  await tab.open("access");
  await tab.shows(/Authentication is disabled.*no users/);
  for (const line of [
    "user add root:pw",
    "role add root",
    "user grant-role root root",
    "user add ann:pw",
    "role add reader",
    "role grant-permission reader read /s/big/ --prefix",
    "user grant-role ann reader",
    "auth enable",
  ])
    ctl(...line.split(" "));
  await tab.click("link", "Space");
  await tab.shows("The cluster requires a user. Restart the console with --user");

  await tab.open("access", [...CLUSTER, "--user=root:pw"]);
  await tab.lists(ROWS, [...USERS, ...ROLES]);
  await tab.audit();

  await tab.open("keys", [...CLUSTER, "--user=ann:pw"]);
  await tab.shows("3 keys");
  await tab.click("link", "Access");
  await tab.lists(ROWS, [USERS[0], ROLES[0]]);
  await tab.click("link", "/s/big/");
  await tab.lists("[role=treeitem]", ["1", "2", "3"]);
  await tab.click("link", "Measure space");
  await tab.shows("300 B in 3 keys");
  await tab.shows(/Deleted keys are unknown.*Only the role root/);
  await tab.go("keys?find=values&prefix=xxx");
  await tab.lists(".matches a", ["/s/big/1", "/s/big/2", "/s/big/3"]);
  await tab.go("load");
  await tab.shows("Only the role root may see the load.");
});

scenario("a snapshot has the same views, and stays unchanged", async (tab) => {
  ctl("--user=root:pw", "snapshot", "save", "saved.db");
  const bytes = readFileSync("saved.db");
  await tab.open("overview", ["--snapshot=saved.db"]);
  await tab.shows(/Checksum Correct.*Keys 2,009.*m1 .*m2 .*m3 /);
  await tab.audit();
  await tab.go("space?prefix=/s/&by=size");
  await tab.lists(ROWS, SPACE);
  await tab.click("link", "Leases");
  await tab.lists(ROWS, [`${lease} 2 h of 2 h /l/a /l/b /l/c and 1 more`]);
  await tab.click("link", "Access");
  await tab.lists(ROWS, [...USERS, ...ROLES]);
  await tab.click("link", "Keys");
  await tab.lists("[role=treeitem]", ["/l/ 5", "/s/ 4", "/w/ 2,000"]);
  await tab.find("searchbox").fill("/l/deleted");
  await tab.click("link", "Look for a deleted key of this name");
  await tab.click("button", "Search the history");
  await tab.lists(".removed", ["old"]);
  assert(readFileSync("saved.db").equals(bytes));

  bytes[bytes.indexOf("x".repeat(92))] ^= 1;
  writeFileSync("flipped.db", bytes);
  await tab.open("overview", ["--snapshot=flipped.db"]);
  await tab.shows("does not match its checksum");
});

scenario("a login without a quorum is not mistaken for a stopped member", async (tab) => {
  settings.pids.slice(1).forEach((pid) => process.kill(pid, "SIGKILL"));
  await tab.open("overview", [...CLUSTER, "--user=root:pw", "--dial-timeout=100ms", "--command-timeout=1s"]);
  // Early releases of etcd 3.5 report their status without a user.
  await tab.shows(/cannot check the password of --user|The cluster has no leader/);
});
