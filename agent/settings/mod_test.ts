import assert from "node:assert/strict";
import type { SettingValues } from "../config.ts";
import { NodeSettings } from "./mod.ts";

async function settingsOf(flags: SettingValues, inForce: SettingValues, suspended: SettingValues = {}) {
  const settings = new NodeSettings({ settings: flags, cluster: { respawn: true }, acmeDnsCommand: "/dns" });
  await settings.update({ inForce, suspended, isComplete: true });
  return settings.current;
}

Deno.test("trusted proxies are unknown until a node has all records, or its own flag", async () => {
  const settings = new NodeSettings({ settings: {}, cluster: { respawn: true } });
  assert.equal(settings.current.trustedProxies, "unknown");
  await settings.update({ inForce: { hsts: ["1d"] }, suspended: {}, isComplete: false });
  assert.equal(settings.current.trustedProxies, "unknown");
  await settings.update({ inForce: {}, suspended: {}, isComplete: true });
  assert.deepEqual(settings.current.trustedProxies, []);
  const own = { "trusted-proxy": ["::1"] }, unreadable = { "trusted-proxy": [] };
  assert.equal((await settingsOf({}, {}, unreadable)).trustedProxies, "unknown");
  assert.deepEqual((await settingsOf(own, {}, unreadable)).trustedProxies, ["::1"]);
});

Deno.test("the base domain of install yields to the cluster's, and any other flag wins", async () => {
  const cluster = { "acme": ["letsencrypt"], "cluster-base-url": ["apps.test"] };
  const wildcardWith = async (base: string, inForce: SettingValues = cluster) =>
    (await settingsOf({ "cluster-base-url": [base] }, inForce)).acme!.wildcard;
  assert.equal(await wildcardWith("localhost"), "*.apps.test");
  assert.equal(await wildcardWith("own.test"), "*.own.test");
  assert.equal(await wildcardWith("localhost", { acme: cluster.acme }), undefined);
});

Deno.test("the cluster's account binding is not used with a node's own authority", async () => {
  const cluster = { "acme": ["https://ca.test/dir"], "acme-eab": ["ann:key"] };
  assert.deepEqual((await settingsOf({}, cluster)).acme!.external, { kid: "ann", key: "key" });
  assert.equal((await settingsOf({ acme: ["letsencrypt"] }, cluster)).acme!.external, undefined);
});

Deno.test("only a base domain that the owner has set for visitors makes all URLs public", async () => {
  const base = (name?: string): SettingValues => name === undefined ? {} : { "cluster-base-url": [name] };
  const arePublic = async (flag?: string, inForce?: string, suspended?: string) =>
    (await settingsOf(base(flag), base(inForce), base(suspended))).areUrlsPublic;
  for (const flag of [undefined, "localhost", "dev.localhost"]) assert.equal(await arePublic(flag), false);
  assert.equal(await arePublic("example.com"), true);
  assert.equal(await arePublic("localhost", "apps.test"), true);
  assert.equal(await arePublic("localhost", undefined, "apps.test"), true);
});
