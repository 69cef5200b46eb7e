// The page recovers from an outage by itself, and claims nothing that the outage has made doubtful.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { CLUSTER, eventually, numbered, putAll, scenario, settings } from "./harness.js";

const [clientUrl, peerUrl] = settings.freePorts.map((port) => `http://127.0.0.1:${port}`);
const OWN = [`--endpoints=${clientUrl}`, "--command-timeout=2s", "--dial-timeout=2s"];
const DOWN = "The cluster does not respond";

const ownCtl = (...args) =>
  execFileSync(settings.etcdctl, [`--endpoints=${clientUrl}`, ...args], { encoding: "utf8", stdio: "pipe" });

/** Starts a sole member on a data directory, and returns the function that kills it. */
async function startMember(t, dataDir) {
  const flags = [
    `--data-dir=${dataDir}`,
    `--listen-client-urls=${clientUrl}`,
    `--advertise-client-urls=${clientUrl}`,
    `--listen-peer-urls=${peerUrl}`,
    `--initial-advertise-peer-urls=${peerUrl}`,
    `--initial-cluster=default=${peerUrl}`,
  ];
  const member = spawn(settings.etcd, flags, { stdio: "ignore" });
  const exited = once(member, "exit");
  const kill = async () => {
    member.kill("SIGKILL");
    await exited;
  };
  t.after(kill);
  await eventually(() => ownCtl("endpoint", "health"));
  return kill;
}

scenario("a page that is loaded during an outage recovers by itself", async (tab) => {
  const kill = await startMember(tab.t, "reloaded");
  ownCtl("put", "key", "value");
  await tab.open("keys?key=key", OWN);
  await tab.lists(".code", ["value"]);

  await kill();
  await tab.page.reload();
  await eventually(async () => assert.match((await tab.texts(".sidebar"))[0], new RegExp(DOWN)));
  await tab.page.locator(".sidebar").getByRole("button", { name: "Try again" }).focus();

  await startMember(tab.t, "reloaded");
  await tab.lists("[role=treeitem]", ["key"]);
  await tab.lists(".code", ["value"]);
  await tab.lists(".notice", []);
  assert(await tab.page.evaluate(() => document.activeElement.closest(".sidebar") !== null));
});

scenario("a value that an outage has replaced is read again, and is not overwritten unasked", async (tab) => {
  for (const value of ["new", "old"]) {
    const kill = await startMember(tab.t, value);
    ownCtl("put", "key", value);
    await kill();
  }
  const kill = await startMember(tab.t, "old");
  await tab.open("keys?key=key", [...OWN, "--allow-writes", "--command-timeout=5s"]);
  await tab.click("button", "Edit");
  await tab.page.locator(".cm-content:focus").waitFor();
  await tab.page.keyboard.type("my ");

  await kill();
  await tab.shows(DOWN);
  await startMember(tab.t, "new");
  await tab.lists(".code", ["new"]);

  await tab.confirm("Review");
  await tab.confirm("Write");
  await tab.lists("dialog :is(.removed, .added)", ["new", "my old"]);
  assert.equal(ownCtl("get", "key", "--print-value-only"), "new\n");
});

scenario("live changes go on after the connection to the console has broken", async (tab) => {
  await tab.page.route("**/api/changes", (route) => route.abort(), { times: 1 });
  await tab.open("keys?folder=/live/");
  await tab.shows("Waiting for changes");
  putAll(["/live/key"]);
  await tab.lists("td.wide", ["key"]);
});

scenario("a rename that is cut off says that more keys may have moved", async (tab) => {
  // Each connection breaks before it has carried a whole transaction, apart from the first few.
  let bytesLeft = Infinity;
  const proxy = createServer((client) => {
    const [host, port] = settings.endpoint.split(":");
    const member = connect(Number(port), host);
    for (const socket of [client, member]) socket.on("error", () => {});
    client.on("close", () => member.destroy());
    client.on("data", (data) => {
      bytesLeft -= data.length;
      if (bytesLeft > 0) return member.write(data);
      bytesLeft = 10_000;
      client.destroy();
    });
    member.pipe(client);
  }).unref();
  await once(proxy.listen(0, "127.0.0.1"), "listening");

  putAll(
    numbered(400, (n) => `/cut/${n}`),
    "v".repeat(1000),
  );
  const endpoint = `--endpoints=127.0.0.1:${proxy.address().port}`;
  await tab.open("keys?folder=/cut/", [endpoint, "--allow-writes", "--command-timeout=30s"]);
  await tab.click("button", "Rename");
  await tab.find("textbox", "New name").fill("/moved/");
  await tab.confirm("Preview");
  await tab.shows("400 to create");
  bytesLeft = 200_000;
  await tab.confirm("Rename 400 keys");
  await tab.shows(/Wrote \d+ keys\. More keys may have been written/);
});

scenario("the verdict on the cluster always shows its age", async (tab) => {
  await tab.open("overview", CLUSTER);
  await tab.shows(/3 of 3 members responding \d+ s ago/);
});
