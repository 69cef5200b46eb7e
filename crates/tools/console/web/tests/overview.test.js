// Members, findings, plots and the backup.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { setTimeout as sleep } from "node:timers/promises";
import { CLUSTER, eventually, put, scenario, settings } from "./harness.js";

scenario("the overview shows members, plots and the backup", async (tab) => {
  await tab.open("");
  await tab.shows("3 of 3 members responding");
  await tab.shows(new RegExp(`leader 3\\.\\d+\\.\\d+ ${settings.product} 0 entries [\\d.]+ kB of 2.15 GB`));
  await tab.shows(`Continuous backup ${settings.product === "Balsa" ? "Running" : "Not available"}`);
  await eventually(async () => {
    put("key", "value");
    const legends = (await tab.texts(".legend")).join("\n");
    assert.match(legends, /Writes and txns (?!0\/s)[\d.]+\/s.*(\nm1 [\d.]+ m?s.*){3}/);
  });
  await tab.click("button", "Compare the members' data");
  await tab.shows("3 members have the same data");
  await tab.audit();
});

scenario("a lost member is explained, although it is the only endpoint", async (tab) => {
  await tab.open("overview", [...CLUSTER, "--command-timeout=2s"]);
  await tab.shows("3 of 3 members responding");
  // The console samples the members, but leaves out the diagnosis, while no page shows it.
  await tab.click("link", "Access");
  await sleep(4000);
  process.kill(settings.pids[0], "SIGKILL");
  // A sample that has missed the member must be complete before the page asks again.
  await sleep(10_000);
  await tab.click("link", "Overview");
  await tab.shows("2 of 3 members");
  assert.doesNotMatch((await tab.texts("main"))[0], /Healthy|No problems found/);
  await tab.shows(
    /Needs attention 2 of 3 members.*m1 does not respond at .*If it does not run, start it.*no response connection refused/,
  );
  await tab.audit();
  await tab.click("link", "Keys");
  await tab.shows("The cluster does not respond");
});

scenario("client certificates work, and the end of the member's certificate is shown", async (tab) => {
  const create = (name, flags) => {
    const line = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ${name}.key -out ${name}.crt -subj /CN=${name} ${flags}`;
    execFileSync("openssl", line.split(" "), { stdio: "pipe" });
  };
  create("ca", "-days 100");
  create(
    "own",
    "-days 10 -CA ca.crt -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
  );
  const [client, peer] = [
    `https://127.0.0.1:${settings.freePorts[0]}`,
    `http://127.0.0.1:${settings.freePorts[1]}`,
  ];
  await tab.open("overview", [`--endpoints=${client}`, "--cacert=ca.crt", "--cert=own.crt", "--key=own.key"]);
  await tab.shows("No member responds");
  const flags = [
    `--listen-client-urls=${client}`,
    `--advertise-client-urls=${client}`,
    `--listen-peer-urls=${peer}`,
    `--initial-advertise-peer-urls=${peer}`,
    `--initial-cluster=default=${peer}`,
    "--cert-file=own.crt",
    "--key-file=own.key",
    "--trusted-ca-file=ca.crt",
    "--client-cert-auth",
  ];
  const member = spawn(settings.etcd, flags, { stdio: "ignore" });
  tab.t.after(() => member.kill("SIGKILL"));
  await tab.shows(/of default expires in 10 days.*Certificate ends .*in 10 days/);
});
