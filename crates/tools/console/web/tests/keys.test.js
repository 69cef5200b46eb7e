// The tree, values, history and live changes.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { CLUSTER, ctl, numbered, object, put, putAll, scenario, settings, stored } from "./harness.js";

const ROWS = "[role=treeitem]";

scenario("the tree counts folders, pages and searches", async (tab) => {
  await tab.open("keys");
  await tab.shows("There are no keys.");
  putAll([
    "/t/a",
    "/t/big/",
    ...numbered(2500, (n) => `/t/big/${n}`),
    "/t/big0",
    ...numbered(150, (n) => `/t/dirs/${n}/x`),
  ]);
  await tab.click("button", "Refresh");
  await tab.lists(ROWS, ["/t/ 2,653", "a", "big/ 2,501", "big0", "dirs/ 150"]);
  await tab.audit();
  await tab.click("treeitem", "dirs/ 150");
  await tab.click("treeitem", "Show more 50 keys left");
  await tab.lists(
    "[aria-level='3']",
    numbered(150, (n) => `${n}/ 1`),
  );
  await tab.go("keys?key=/t/big/2400");
  await tab.lists("[aria-selected=true]", ["2400"]);
  ctl("del", "/t/big/2400");
  await tab.click("button", "Refresh");
  await tab.lists("[aria-selected=true]", []);
  await tab.find("searchbox").fill("/t/big/249");
  await tab.lists(ROWS, numbered(2500, String).slice(2490));
  await tab.page.reload();
  await tab.lists(".sidebar .foot [role=status]", ["10 keys"]);
});

scenario("the keyboard reaches a value", async (tab) => {
  putAll(["/k/a/1", "/k/b/2"], "found");
  await tab.open("keys?prefix=/k/");
  await tab.lists(ROWS, ["a/ 1", "b/ 1"]);
  const press = async (...keys) => {
    for (const key of keys) await tab.page.keyboard.press(key);
  };
  await press("/", "Tab", "Tab", "End", "ArrowRight");
  await tab.lists(ROWS, ["a/ 1", "b/ 1", "2"]);
  await press("ArrowDown", "Enter");
  await tab.lists(".code", ["found"]);
  await press("ArrowLeft", "ArrowLeft", "Shift+Tab");
  await tab.lists(ROWS, ["a/ 1", "b/ 1"]);
  assert.equal(await tab.page.locator(":focus").getAttribute("aria-label"), "Refresh");
});

scenario("values are shown in four formats, and as what they are", async (tab) => {
  const map = object("ConfigMap", "mode", "fast");
  put("/v/map", map);
  put("/v/unknown", object("Gadget", "a", "b"));
  put("/v/encrypted", "k8s:enc:aescbc:v1:key1:\x01\x02");
  put("/v/custom", '{"apiVersion":"example.com/v1","kind":"Widget","spec":{"size":3}}');
  await tab.open("keys?prefix=/v/&key=/v/map");
  await tab.lists(".code", ["apiVersion: v1 data: mode: fast kind: ConfigMap metadata: name: web"]);
  await tab.audit();
  await tab.click("checkbox", "Managed fields");
  await tab.shows("managedFields: - manager: kubectl");
  for (const [format, text] of [
    ["JSON", '"mode": "fast"'],
    ["Text", "k8s‹00›"],
    ["Hex", "000000 6b 38 73 00"],
  ]) {
    await tab.click("link", format);
    await tab.shows(text);
  }
  const [download] = await Promise.all([tab.page.waitForEvent("download"), tab.click("button", "Download")]);
  assert.deepEqual(readFileSync(await download.path()), map);
  for (const [key, text] of [
    ["unknown", /Gadget v1.*Unknown kind.*unknownFields/],
    ["encrypted", 'Encrypted by the API server: provider "aescbc:v1", key "key1".'],
    ["custom", "kind: Widget spec: size: 3"],
  ]) {
    await tab.click("treeitem", key);
    await tab.shows(text);
  }
});

scenario("any two revisions are compared, across deletions and compactions", async (tab) => {
  const first = put("/h/key", "same\none");
  ctl("del", "/h/key");
  const second = put("/h/key", "same\ntwo");
  const between = put("/other", "x");
  put("/h/key", "same\nthree");
  const differs = (...lines) => tab.lists(".removed, .added", lines);
  await tab.open("keys?prefix=/h/&key=/h/key");
  await tab.click("link", "History");
  await differs("two", "three");
  await tab.click("button", "Search the history");
  await tab.lists("td .badge", ["version 2", "created", "deleted", "created"]);
  await tab.click("radio", `From ${first}`);
  await differs("one", "three");
  await tab.audit();
  await tab.click("radio", `To ${second}`);
  await tab.page.reload();
  await differs("one", "two");

  ctl("compact", "--physical", String(between));
  await tab.page.reload();
  await tab.shows(/Older revisions have been compacted.*This revision has been compacted/);
  await tab.click("link", String(second));
  await tab.lists(".code", ["same two"]);

  ctl("del", "/h/key");
  await tab.click("link", "History");
  await tab.click("button", "Search the history");
  await tab.lists(".removed", ["same", "three"]);
});

scenario("a long history is paged", async (tab) => {
  const revisions = numbered(55, (n) => String(put("/long", n))).reverse();
  await tab.open("keys?prefix=/long&key=/long&tab=history");
  await tab.click("button", "Show older");
  await tab.lists("td a", revisions);
  ctl("compact", revisions[0]);
  await tab.click("button", "Refresh");
  await tab.shows(/No earlier version.*0054/);
  await tab.lists(".added", []);
});

scenario("changes below a prefix appear live", async (tab) => {
  await tab.open("keys?prefix=/live/");
  await tab.shows("Waiting for changes");
  put("/elsewhere", "x");
  const revision = put("/live/a", "gone");
  ctl("del", "/live/a");
  await tab.lists("tbody tr", [`${revision + 1} deleted a`, `${revision} created a 4 B`]);
  await tab.audit();
  await tab.click("link", "a");
  await tab.lists(".removed", ["gone"]);
  // Views that were left do not count for the limit of streams.
  for (const folder of numbered(8, (n) => `/live/${n}/`)) {
    await tab.go(`keys?prefix=/live/&folder=${folder}`);
    await tab.shows(new RegExp(`below ${folder}.*Waiting for changes`));
  }
  putAll(numbered(300, (n) => `/live/0007/${n}`));
  await tab.shows("The latest 200 of 300 changes");
});

scenario("the search finds parts of keys and values, but nothing in Secrets", async (tab) => {
  put("/f/a-Needle-b", "v");
  put("/f/map", object("ConfigMap", "tool", "needle"));
  put("/f/text", "a needle");
  put("/f/secrets/text", "needle");
  [
    object("Secret", "tool", "needle"),
    '{"apiVersion":"v1","kind":"\\u0053ecret","stringData":{"tool":"needle"}}',
    '{"items":[{"kind":"Secret","stringData":{"tool":"needle"}}]}',
    "kind: Secret\nstringData:\n  tool: needle",
    Buffer.from("\xd9\xd9\xf7\xa2DkindFSecretDdataFneedle", "latin1"),
    "k8s\0needle",
  ].forEach((value, n) => put(`/f/${n}`, value));
  await tab.open("keys?prefix=needle");
  await tab.lists(".matches a", ["/f/a-Needle-b"]);
  await tab.click("link", "Also values");
  await tab.shows("Values of Secrets are left out");
  await tab.lists(".matches a", ["/f/a-Needle-b", "/f/map", "/f/text"]);
  await tab.find("searchbox").fill("tool: needle");
  await tab.lists(".matches a", ["/f/map"]);
  await tab.audit();
  await tab.go("keys?find=keys&prefix=big/");
  await tab.shows("Found in more than 500 keys");
});

scenario("a deleted folder is found, shown as it was, and restored", async (tab) => {
  putAll(["/u/gone/1", "/u/gone/2"], "old");
  const before = put("/u/kept", "old");
  put("/u/kept", "new");
  ctl("del", "/u/gone/", "--prefix");
  await tab.open("keys?prefix=/u/gone/", [...CLUSTER, "--allow-writes"]);
  await tab.click("link", "Look for deleted keys");
  await tab.click("link", `Show revision ${before + 1}`);
  await tab.lists(ROWS, ["1 deleted", "2 deleted"]);
  await tab.find("searchbox").fill("/u/");
  await tab.lists("[aria-level='1']", ["gone/ deleted 2", "kept"]);
  await tab.click("button", "Restore");
  await tab.shows("2 to create, 0 to change, 0 to delete, 0 skipped, 1 unchanged.");
  await tab.audit();
  put("/u/gone/2", "later");
  await tab.click("button", "Restore 2 keys");
  await tab.shows(/Reverted 1 key.*changed after the preview.*etcdctl revert \/u\/ --prefix --rev/);
  await tab.click("button", "Close");
  assert.deepEqual(["/u/gone/1", "/u/gone/2"].map(stored), ["old", "later"]);

  await tab.find("textbox", "Earlier moment").fill(String(before));
  await tab.click("button", "Show");
  await tab.shows(`3 keys at revision ${before}`);
  await tab.click("treeitem", "kept");
  await tab.lists(".code", ["old"]);
  await tab.click("button", "Restore");
  await tab.lists(".removed, .added", ["-new", "+old"]);
  await tab.click("button", "Restore 1 key");
  await tab.shows("Reverted 1 key.");
  assert.equal(stored("/u/kept"), "old");
});

scenario("a backup has the times of versions, and compacted states", async (tab) => {
  const backup = [
    `--backup-url=file://${settings.backup}/backup`,
    `--backup-key-file=${settings.backup}/key`,
  ];
  ctl("compact", String(put("/other", "x")));
  await tab.open("keys?prefix=a&at=4", [...CLUSTER, ...backup, "--since=2001-01-01", "--allow-writes"]);
  await tab.click("treeitem", "a deleted");
  await tab.click("link", "History");
  await tab.shows(/5 \w+ \d+, \d{4}, [\d:]+ deleted/);
  await tab.click("link", "Show the deleted value");
  await tab.click("button", "Restore");
  await tab.click("button", "Restore 1 key");
  await tab.click("button", "Close");
  await tab.lists(ROWS, ["a"]);
  await tab.find("textbox", "Earlier moment").fill("2001-01-01 17:00");
  await tab.click("button", "Show");
  await tab.shows("does not cover this moment");
  await tab.find("textbox", "Earlier moment").fill("2999-01-01");
  await tab.click("button", "Show");
  await tab.shows(/The last recorded state.*at revision 5/);
});

scenario("a namespace is found by its name, and Escape does not interrupt its restore", async (tab) => {
  put("/registry/namespaces/shop", "v");
  const before = put("/registry/pods/shop/a", "v");
  ctl("del", "/registry/", "--prefix");
  await tab.open("keys?prefix=shop&tab=earlier", [...CLUSTER, "--allow-writes"]);
  await tab.click("link", "Look for a Kubernetes namespace of this name");
  await tab.click("link", `Show revision ${before}`);
  await tab.click("button", "Restore");
  await tab.page.route("**/api/apply", async (route) => {
    await tab.page.keyboard.press("Escape");
    await route.continue();
  });
  await tab.click("button", "Restore 2 keys");
  await tab.shows("Reverted 2 keys.");
});
