// Uploads, copies and renames, and an editor beside other writers.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import {
  CLUSTER,
  ctl,
  eventually,
  grant,
  numbered,
  object,
  put,
  putAll,
  scenario,
  stored,
} from "./harness.js";

const WRITABLE = [...CLUSTER, "--allow-writes"];
const PREVIEW = "[aria-label=Preview] > div";
const OUTCOME = "[aria-label=Outcome] > div";
const OVERWRITE = "Overwrite keys that exist with other contents";

const keys = (prefix) => ctl("get", prefix, "--prefix", "--keys-only").split("\n").filter(Boolean);
const keysOfLease = (lease) =>
  /attached keys\(\[(.*)\]\)/
    .exec(ctl("lease", "timetolive", lease, "--keys"))[1]
    .split(" ")
    .sort();

async function preview(tab, name) {
  await tab.find("textbox", "New name").fill(name);
  await tab.confirm("Preview");
}

scenario("an upload shows what it creates and overwrites", async (tab) => {
  putAll(["/u/new", "/u/other", "/u/same"], "file");
  const file = ctl("export", "/u/");
  ctl("del", "/u/new");
  put("/u/other", "cluster");
  await tab.open("keys?folder=/u/", WRITABLE);
  await tab.click("button", "Upload");
  const choose = (buffer) =>
    tab.page.getByLabel("File").setInputFiles({ name: "u.json", mimeType: "application/json", buffer });
  await choose(Buffer.from("a: b"));
  await tab.shows("The file cannot be imported");

  await choose(Buffer.from(`\ufeff${file.replaceAll("\n", "\r\n")}`, "utf16le"));
  await tab.shows("1 to create, 0 to overwrite, 1 skipped, 1 unchanged.");
  await tab.click("checkbox", OVERWRITE);
  await tab.lists(PREVIEW, ["Create 1 key:", "/u/new", "Overwrite 1 key:", "/u/other", "-cluster", "+file"]);
  await tab.audit();
  assert.equal(stored("/u/other"), "cluster");
  await tab.confirm("Write 2 keys");
  await tab.lists(OUTCOME, ["Wrote 2 keys."]);
  assert.equal(ctl("export", "/u/"), file);
});

/** Returns the files of `etcdctl export` for these values of a key, which then does not exist. */
function exportsOf(key, values) {
  const files = values.map((value) => {
    put(key, value);
    return ctl("export", key);
  });
  ctl("del", key);
  return files;
}

async function chooseFile(tab, text) {
  writeFileSync("keys.json", text);
  await tab.page.getByLabel("File").setInputFiles("keys.json");
}

scenario("an upload writes a file that was corrected and chosen again", async (tab) => {
  const [typo, corrected] = exportsOf("/file/key", ["typo", "corrected"]);
  await tab.open("keys?folder=/file/", WRITABLE);
  await tab.click("button", "Upload");
  await chooseFile(tab, typo);
  await tab.shows("1 to create");
  await chooseFile(tab, corrected);
  await tab.confirm("Write 1 key");
  await tab.lists(OUTCOME, ["Wrote 1 key."]);
  assert.equal(stored("/file/key"), "corrected");
});

scenario("an upload refuses a file that has changed since the preview", async (tab) => {
  const [typo, corrected] = exportsOf("/file/key", ["typo", "corrected"]);
  await tab.open("keys?folder=/file/", WRITABLE);
  await tab.click("button", "Upload");
  await chooseFile(tab, typo);
  await tab.shows("1 to create");
  writeFileSync("keys.json", corrected);
  await tab.confirm("Write 1 key");
  await tab.shows("The file has changed since the preview");
  assert.equal(stored("/file/key"), "");
});

scenario("the dialog of an upload is disabled while the file is read again", async (tab) => {
  const [file] = exportsOf("/file/key", ["slow"]);
  await tab.open("keys?folder=/file/", WRITABLE);
  await tab.click("button", "Upload");
  await chooseFile(tab, file);
  await tab.shows("1 to create");
  await tab.page.evaluate(() => {
    const read = Blob.prototype.arrayBuffer;
    const resumed = new Promise((resolve) => (window.resume = resolve));
    Blob.prototype.arrayBuffer = function () {
      return resumed.then(() => read.call(this));
    };
  });
  await tab.confirm("Write 1 key");
  await tab.lists("dialog :is(button, input):enabled", []);
  await tab.page.evaluate(() => window.resume());
  await tab.lists(OUTCOME, ["Wrote 1 key."]);
});

scenario("the preview of a rename shows the values that change, and the old key", async (tab) => {
  put("/v/old", "same\nnew");
  put("/v/taken", "same\npresent");
  await tab.open("keys?key=/v/old", WRITABLE);
  await tab.click("button", "Rename");
  await tab.click("checkbox", OVERWRITE);
  await preview(tab, "/v/taken");
  await tab.lists(PREVIEW, [
    ...["Overwrite 1 key:", "/v/taken", "same", "-present", "+new"],
    ...["Delete 1 key with the old name:", "/v/old"],
  ]);
});

scenario("a preview withholds Secrets, and shows a bounded part of the values", async (tab) => {
  const SECRET = "The value may be a Secret, and is not shown.";
  put("/w/secrets/named", "hunter2");
  put("/w/from/new", object("Secret", "password", "hunter2"));
  put("/w/to/present", object("Secret", "password", "hunter2"));
  putAll(["/w/to/named", "/w/to/new", "/w/from/present"]);
  put("/w/long/a", "x".repeat(100_000));
  putAll(
    numbered(30, (n) => `/w/long/b${n}`),
    "new",
  );
  putAll(["/w/to/a", ...numbered(30, (n) => `/w/to/b${n}`)], "present");
  const copy = async (folder) => {
    await tab.open(`keys?folder=${folder}`, WRITABLE);
    await tab.click("button", "Copy to");
    await tab.click("checkbox", OVERWRITE);
    await preview(tab, "/w/to/");
  };
  await copy("/w/secrets/");
  await tab.lists(PREVIEW, ["Overwrite 1 key:", "/w/to/named", SECRET]);
  await copy("/w/from/");
  await tab.lists(PREVIEW, ["Overwrite 2 keys:", "/w/to/new", SECRET, "/w/to/present", SECRET]);
  await copy("/w/long/");
  await tab.shows(/and 795 more lines.*b0018 -present \+new \/w\/to\/b0019 The values .* are not shown/);
  assert.equal((await tab.texts(".removed")).length, 20);
});

scenario("a rename that moves nothing stays on the old key", async (tab) => {
  put("/n/old", "v");
  await tab.open("keys?key=/n/old", WRITABLE);
  await tab.click("button", "Rename");
  await preview(tab, "/n/new");
  await tab.shows("1 to create");
  put("/n/old", "edited");
  await tab.confirm("Rename 1 key");
  await tab.shows("Wrote 0 keys.");
  await tab.confirm("Close");
  await tab.lists(".code", ["edited"]);
  await tab.lists("h2", ["/n/old"]);
});

scenario("a rename keeps leases, and leaves alone what has changed since the preview", async (tab) => {
  const [lease, names] = [grant(600), numbered(120, String)];
  putAll(names.map((name) => `/r/old/${name}`));
  put("/r/old/leased", "v", `--lease=${lease}`);
  await tab.open("keys?folder=/r/old/", WRITABLE);
  await tab.click("button", "Rename");
  for (const name of ["/r/old/inner", "/r/"]) {
    await preview(tab, name);
    await tab.shows("The folders overlap");
  }
  await preview(tab, "/r/new");
  await tab.shows("Delete 121 keys with the old name: /r/old/ 121 to create, 0 to overwrite");
  await tab.audit();

  put("/r/old/0001", "edited source");
  put("/r/new/0002", "new destination");
  ctl("del", "/r/old/0003");
  put("/r/old/late", "v");
  await tab.confirm("Rename 121 keys");
  await tab.shows("The old folder still has 3 keys");
  await tab.shows(/Wrote 118 keys. Skip 3 keys .*changed since the preview/);
  assert.deepEqual(keys("/r/old/"), ["/r/old/0001", "/r/old/0002", "/r/old/late"]);
  assert.deepEqual(["/r/old/0001", "/r/new/0001", "/r/new/0002", "/r/new/0003", "/r/new/0119"].map(stored), [
    "edited source",
    "",
    "new destination",
    "",
    "v",
  ]);
  assert.deepEqual(keysOfLease(lease), ["/r/new/leased"]);

  // The old key exists up to the revision that creates the new one.
  const { create_revision: revision } = JSON.parse(ctl("get", "/r/new/0119", "-w=json")).kvs[0];
  assert.deepEqual(
    [revision - 1, revision].map((at) => ctl("get", "/r/old/0119", `--rev=${at}`, "--print-value-only")),
    ["v\n", ""],
  );
  await tab.confirm("Close");
  await tab.lists("h2", ["Live changes below /r/new/"]);
});

scenario("a single key is copied and renamed", async (tab) => {
  const lease = grant(600);
  put("/c/a", "mine", `--lease=${lease}`);
  putAll(["/c/ab", "/c/taken"]);
  put("/registry/configmaps/a/web", object("ConfigMap", "a", "b"));
  await tab.open("keys?key=/c/a", WRITABLE);
  await tab.click("button", "Copy to");
  await preview(tab, "/registry/configmaps/a/text");
  await tab.shows("Kubernetes expects an object at this key");
  await preview(tab, "/c/taken");
  await tab.shows("0 to create, 0 to overwrite, 1 skipped");
  await tab.click("checkbox", OVERWRITE);
  await tab.confirm("Copy 1 key");
  await tab.confirm("Close");

  await tab.click("button", "Rename");
  await preview(tab, "/c/b");
  await tab.confirm("Rename 1 key");
  await tab.shows("This key does not exist");
  await tab.confirm("Close");
  await tab.lists("h2", ["/c/b"]);
  assert.deepEqual(keys("/c/"), ["/c/ab", "/c/b", "/c/taken"]);
  assert.deepEqual([stored("/c/taken"), keysOfLease(lease)], ["mine", ["/c/b", "/c/taken"]]);
});

scenario(
  "a broken connection and a proxy's refusal are explained, and going back ends no rename",
  async (tab) => {
    put("/p/a", "v");
    await tab.open("keys?key=/p/a", WRITABLE);
    await tab.click("button", "Rename");
    const once = { times: 1 };
    await tab.page.route(
      "**/api/transfer",
      (route) => route.fulfill({ status: 413, contentType: "text/html" }),
      once,
    );
    await preview(tab, "/p/b");
    await tab.shows("status 413. Raise its limit");

    await tab.page.route("**/api/apply", (route) => route.fulfill({ body: '{"done":0}\n' }), once);
    await tab.confirm("Try again");
    await tab.confirm("Rename 1 key");
    await tab.shows("has ended early");

    const leave = async (route) => {
      await tab.go("leases");
      await eventually(async () => assert.match(await tab.page.evaluate(() => location.hash), /key=/));
      await route.continue();
    };
    await tab.page.route("**/api/apply", leave, once);
    await tab.confirm("Try again");
    await tab.confirm("Rename 1 key");
    await tab.shows("Wrote 1 key.");
  },
);

scenario("an open key follows its changes, and an edit outlasts a conflict", async (tab) => {
  await tab.open("keys?key=/e", WRITABLE);
  await tab.shows("This key does not exist");
  put("/e", "one\ntwo\n");
  await tab.lists(".code", ["one two"]);

  await tab.click("button", "Edit");
  await tab.confirm("Search");
  await tab.find("textbox", "Find").pressSequentially("two");
  await tab.page.keyboard.press("Enter");
  await tab.lists(".cm-searchMatch-selected", ["two"]);
  await tab.audit();
  await tab.page.keyboard.press("Escape");
  await tab.page.locator(".cm-content:focus").waitFor();
  await tab.page.keyboard.type("mine");

  put("/e", "one\ntheirs\n");
  await tab.confirm("Review");
  await tab.confirm("Write");
  await tab.shows("The key has changed meanwhile");
  await tab.lists("dialog :is(.removed, .added)", ["theirs", "mine"]);
  await tab.audit();
  assert.equal(stored("/e"), "one\ntheirs\n");
  await tab.confirm("Overwrite");
  await tab.lists(".code", ["one mine"]);
  assert.equal(stored("/e"), "one\nmine\n");
});

scenario("the preview of an upload shows a change in a long number, beside another change", async (tab) => {
  put("/n/json", '{"id":12345678901234567890124,"mode":"slow"}');
  writeFileSync("number.jsonl", ctl("export", "/n/"));
  put("/n/json", '{"id":12345678901234567890123,"mode":"fast"}');
  await tab.open("keys?folder=/n/", WRITABLE);
  await tab.click("button", "Upload");
  await tab.page.getByLabel("File").setInputFiles("number.jsonl");
  await tab.click("checkbox", OVERWRITE);
  await tab.shows(/-.*12345678901234567890123.*\+.*12345678901234567890124/);
});

scenario("an upload is tried again with the corrected file", async (tab) => {
  put("/fixed/key", "v");
  const corrected = ctl("export", "/fixed/");
  ctl("del", "/fixed/key");
  writeFileSync("broken.jsonl", "no export");
  await tab.open("keys?folder=/fixed/", WRITABLE);
  await tab.click("button", "Upload");
  await tab.page.getByLabel("File").setInputFiles("broken.jsonl");
  await tab.shows("The file cannot be imported");

  writeFileSync("broken.jsonl", corrected);
  tab.page.on("filechooser", (chooser) => chooser.setFiles("broken.jsonl"));
  await tab.confirm("Try again");
  await tab.shows("1 to create");
});

scenario("a key that was not renamed is listed under the name that it has", async (tab) => {
  put("/k/old", "v");
  await tab.open("keys?key=/k/old", WRITABLE);
  await tab.click("button", "Rename");
  await preview(tab, "/k/new");
  await tab.shows("1 to create");
  put("/k/old", "changed");
  await tab.confirm("Rename 1 key");
  await tab.shows(/Wrote 0 keys\. Skip 1 key \(.*\): \/k\/old/);
});

scenario("an edit cannot be taken up again while it is being written", async (tab) => {
  put("/slow", "v");
  await tab.open("keys?key=/slow", WRITABLE);
  await tab.click("button", "Edit");
  await tab.page.locator(".cm-content:focus").waitFor();
  await tab.page.keyboard.type("my ");
  await tab.confirm("Review");

  const held = Promise.withResolvers();
  await tab.page.route("**/api/write", held.resolve);
  await tab.confirm("Write");
  const route = await held.promise;
  assert(await tab.find("dialog").getByRole("button", { name: "Back" }).isDisabled());
  await route.continue();
  await tab.lists(".code", ["my v"]);
});
