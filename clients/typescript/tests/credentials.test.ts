// Endpoints, TLS, logins, and the rotation of a Secret.

import assert from "node:assert/strict";
import { copyFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { type ClientOptions, connect } from "@quorate/client";

import { connectTo, freeUrl, hold, QUORATECTL, run, scriptArguments, startCluster, temporaryDirectory } from "./rig.js";

/** The directory of the Secret, which also holds the other keys of the tests. */
const secretDir = temporaryDirectory();
const file = (name: string) => join(secretDir, name);

async function issue(name: string, { isCa = false } = {}): Promise<void> {
  const request = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=${name} -out ${name}.crt -keyout ${name}.key`;
  const signed =
    " -CA ca.crt -CAkey ca.key -addext subjectAltName=IP:127.0.0.1,DNS:members.test -addext basicConstraints=CA:FALSE";
  await run("openssl", (isCa ? request : request + signed).split(" "), { cwd: secretDir });
}

await issue("ca", { isCa: true });
await Promise.all([issue("server"), issue("tls"), issue("third"), issue("untrusted", { isCa: true })]);
const tlsFlags = [
  `--cert-file=${file("server.crt")}`,
  `--key-file=${file("server.key")}`,
  `--trusted-ca-file=${file("ca.crt")}`,
];
const [member] = await startCluster(1, [...tlsFlags, "--bcrypt-cost=4"], "https");
writeFileSync(file("endpoints"), `\ufeff${member.url.replace("https://", "")}/ ,\r\n`);

test("a mistake in the configuration is named", async () => {
  writeFileSync(file("empty"), "\n");
  const cases: [ClientOptions, string, RegExp][] = [
    [{ endpoints: "ftp://127.0.0.1:1" }, "CONFIGURATION", /invalid endpoint "ftp:/],
    [{ endpoints: "127.0.0.1:99999" }, "CONFIGURATION", /invalid endpoint/],
    [{ endpoints: "app:secret@127.0.0.1:1" }, "CONFIGURATION", /^an endpoint contains credentials/],
    [{ secretDir: file("missing") }, "CONFIGURATION", /missing is not a directory/],
    [{ secretDir: temporaryDirectory() }, "CONFIGURATION", /no endpoints/],
    [{ caFile: file("empty") }, "CONFIGURATION", /empty is empty/],
    [{ caFile: file("untrusted.key") }, "CONFIGURATION", /no valid PEM/],
    [{ keyFile: file("untrusted.key") }, "CONFIGURATION", /not a usable pair/],
    [{ username: "app" }, "CONFIGURATION", /both username and password/],
    [{ caFile: file("untrusted.crt") }, "UNAVAILABLE", /certificate.*check the scheme/s],
    [{ serverName: "other.test" }, "UNAVAILABLE", /other\.test/],
    [{ certFile: file("untrusted.crt"), keyFile: file("untrusted.key") }, "UNAVAILABLE", /client certificate/],
    [{ endpoints: member.url.replace("https", "http") }, "UNAVAILABLE", /use https:/],
    [{ endpoints: await freeUrl() }, "UNAVAILABLE", /ECONNREFUSED/],
  ];
  for (const [options, reason, message] of cases) {
    await assert.rejects(connect({ secretDir, ...options }), { reason, outcome: "NOT_APPLIED", message });
  }
});

test("the certificate must have the endpoint's name, or else the server name", async (t) => {
  const endpoints = [await freeUrl(), member.url.replace("127.0.0.1", "localhost")];
  await assert.rejects(connect({ secretDir, endpoints }), { reason: "UNAVAILABLE", message: /altnames/ });
  const client = await connectTo(t, [], { secretDir, endpoints, serverName: "members.test" });
  assert.equal(await client.get("k"), undefined);
});

test("the environment names the Secret, and quoratectl lock passes on its connection", async () => {
  const script = scriptArguments(`
    const client = await connect();
    await client.put("environment", "");
    console.log(await client.writeRegister("environment", "").then(() => "unfenced", () => "fenced"));
    await client.close();
  `);
  const proxy = await freeUrl();
  const env = { QUORATE_SECRET_DIR: secretDir, https_proxy: proxy, grpc_proxy: proxy };
  assert.deepEqual({ ...(await run(process.execPath, script, { env })) }, { stdout: "unfenced\n", stderr: "" });
  const flags = [
    "--endpoints",
    member.url,
    "--cacert",
    file("ca.crt"),
    "--cert",
    file("tls.crt"),
    "--key",
    file("tls.key"),
  ];
  const locked = await run(QUORATECTL, [...flags, "lock", "environment-lock", "--", process.execPath, ...script]);
  assert.equal(locked.stdout, "fenced\n");
});

test("a lock and a watch survive new logins and the rotation of the Secret", async (t) => {
  const administer = async (...commands: string[]) => {
    for (const command of commands) await member.ctl(command);
  };
  const addUser = async (user: string, role: string) => {
    const command = 'echo secret | "$0" --endpoints "$1" --command-timeout=60s user add "$2"';
    await run("sh", ["-c", command, QUORATECTL, member.adminUrl, user]);
    await administer(`user grant-role ${user} ${role}`);
  };
  const logInAs = async (user: string) => {
    await addUser(user, "app");
    writeFileSync(file("password"), "secret\r\n");
    writeFileSync(file("username"), `${user}\n`);
  };
  await administer("role add app", "role grant-permission app readwrite app/ --prefix");
  await logInAs("first");
  const client = await connectTo(t, [], { secretDir });
  const watch = await client.watch("app/key");
  const { lock } = await hold(client, "app/lock");
  const check = async (value: string) => {
    await lock.put("app/key", value);
    assert.equal(String((await watch.next()).value?.kv.value), value);
  };

  await addUser("root", "root");
  await administer("auth enable");
  await check("authentication enabled");
  await assert.rejects(client.put("other", ""), {
    reason: "PERMISSION_DENIED",
    outcome: "NOT_APPLIED",
    message: /write permission on the key "other"/,
  });
  await assert.rejects(client.watch("other"), { reason: "PERMISSION_DENIED" });
  await assert.rejects(connect({ secretDir, password: "wrong" }), { reason: "UNAUTHENTICATED" });

  // Nested locks and a second client need no permission beyond their keys.
  const second = await connectTo(t, [], { secretDir });
  const nested = () => second.lock("app/inner", () => second.put("app/nested", ""), { ttlSeconds: 600 });
  await client.lock("app/outer", nested, { ttlSeconds: 600 });

  await administer("user delete first");
  await logInAs("first");
  await check("token invalidated");

  await logInAs("second");
  await administer("user delete first");
  await check("user rotated");

  await administer("user add third --no-password", "user grant-role third app");
  for (const extension of ["crt", "key"]) copyFileSync(file(`third.${extension}`), file(`tls.${extension}`));
  for (const name of ["username", "password"]) rmSync(file(name));
  await administer("user delete second");
  await check("certificate rotated");
});
