import assert from "node:assert/strict";
import { busyboxImage, type TestImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { postgresImageOf } from "../../support/postgres.ts";
import { startRegistry } from "../../support/registry.ts";
import { DEADLINE_MS } from "../../support/until.ts";
import { SiteMachines } from "../../e2e/site/machines.ts";
import type { Outcome } from "../../e2e/support/live_agent.ts";

/** The visitors' machine also stands in for Docker Hub and ghcr.io. */
const REGISTRY = `${TestLan.address(3)}:5000`;
const BUILD = new URL("../../../tools/build.sh", import.meta.url).pathname;

/**
 * Starts three machines, and follows the README to move a Compose file in. The registry then gets a newer postgres:15, which has the
 * variable PATCHED. Docker has not pulled the image of the web service, so the move copies it.
 */
export async function migratedSite(composeFile: string, owned: AsyncDisposableStack): Promise<SiteMachines> {
  const settings = { "registry-mirrors": [`http://${REGISTRY}`], "insecure-registries": [REGISTRY] };
  const site = owned.use(await SiteMachines.start({ settings }));
  const registry = owned.use(await startRegistry());
  for (const version of [15, 17] as const) {
    await registry.push(await postgresImageOf(version), `library/postgres:${version}`);
  }
  for (const version of ["1.5", "1.6"]) await registry.push(webImage(version), `example/site:${version}`);
  await registry.push(busyboxImage({ config: { Cmd: ["false"] } }), "example/site:broken");
  owned.use(await registry.serveOn(site.client, REGISTRY));
  for (const agent of site.agents) {
    agent.flags = [
      ...agent.flags,
      `--registry-mirror=docker.io=http://${REGISTRY}`,
      `--registry-mirror=ghcr.io=http://${REGISTRY}`,
      `--insecure-registry=${REGISTRY}`,
    ];
  }
  await site.docker.load(webImage("1.4"), "ghcr.io/example/site:1.4");
  await site.runInDocker(composeFile);
  await site.formCluster();
  await site.moveIn();
  await registry.push(await postgresImageOf(15, ["PATCHED=yes"]), "library/postgres:15");
  return site;
}

/** Gives the first machine the user `deploy`, with an executable of its own, because it may be unable to read the sources. */
export async function addDeployUser(site: SiteMachines): Promise<void> {
  const home = `${site.dir}/deploy`;
  await Deno.mkdir(home);
  await Deno.writeTextFile(`${home}/.bashrc`, `PATH=${home}:$PATH\n`);
  const built = await new Deno.Command(BUILD, { args: [`${home}/hypercore`] }).output();
  assert(built.success, new TextDecoder().decode(built.stderr));
  const add = `useradd --home-dir ${home} --password '*' --shell /bin/bash deploy && chown -R deploy ${home}`;
  const { code, err } = await site.run(`ssh -q root@${TestLan.address(0)} "${add}"`);
  assert.equal(code, 0, err);
}

/** Runs a script on a machine that is no node, and has only `hypercore`, a key for ssh, and a token. */
export async function runInPipeline(
  site: SiteMachines,
  { script, token }: { script: string; token: string },
): Promise<Outcome> {
  const { code, stdout, stderr } = await site.client.runCommand({
    program: "sh",
    args: ["-ec", script],
    env: { ...site.loginEnv, CI: "true", HYPERCORE_TOKEN: token },
    timeoutMs: 3 * DEADLINE_MS,
  });
  return { code, out: stdout, err: stderr };
}

/** Returns an image whose page has this version and the variable TITLE. */
function webImage(version: string): TestImage {
  return busyboxImage({
    config: { Cmd: ["sh", "-c", `echo "${version} $TITLE" >/www/index.html; exec /bin/start`] },
  });
}
