/**
 * `make test-long NAME=guides`: runs the commands of the README and the tutorials as they are written, in a shell on the first of three nodes. The images are
 * stand-ins. tests/machine has the commands that install, and recovery/ those for offsite backups.
 * `HYPERCORE_STEPS=networks,backups` selects pages.
 *
 * @module
 */
import assert from "node:assert/strict";
import { blockWith, codeBlocks, commandsOf } from "../support/documents.ts";
import { busyboxImage } from "../support/images.ts";
import { TestLan } from "../support/lan.ts";
import { nginxImage } from "../support/nginx.ts";
import { postgresImage } from "../support/postgres.ts";
import { DEADLINE_MS, until } from "../support/until.ts";
import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { listOn, LiveCluster, step } from "../e2e/support/live_cluster.ts";
import { sshMachine } from "../e2e/support/ssh_machine.ts";

const EXAMPLES = new URL("../../examples", import.meta.url).pathname;

/** How to follow a page. */
interface Tutorial {
  /** Commands that cannot run here; all others must succeed. */
  omitted?: RegExp;
  /** What the prose tells the reader to do, by a part of the command that needs it. */
  before?: Record<string, string>;
  /** What the output must contain, by a part of the command. */
  prints?: Record<string, RegExp>;
  /** Removes what would be in the way of the next page. */
  after?: string;
}

const composeFileOf = (page: string) => codeBlocks(page).find(({ language }) => language === "yaml")!.text;
const COMPOSE_FILE = composeFileOf("docs/guides/applications.md");
const IN_GUESTBOOK = "export COMPOSE_FILE=examples/guestbook/compose.yaml";
/** It has the image to which the page on the API has updated that service, because `up` would ask before it goes back. */
const SHOP =
  '{ services: { web: { image: "nginx:2", volumes: ["uploads:/uploads"] } }, volumes: { uploads: {} } }';
const SECRETS_FILE = blockWith("docs/guides/applications.md", "external: true");
const DATABASE_IS_UP = "until hypercore exec db psql -c 'select 1'; do sleep 1; done";
const SPAWN_DATABASE = commandsOf("docs/guides/single-container.md").find((command) =>
  command.includes("--name db")
);

const TUTORIALS: Record<string, Tutorial> = {
  "README.md": {
    omitted: /install|node add|--from-docker|agent --join|chmod|make /,
    prints: {
      "curl ": /"web"/,
      "join-token": /--join \S+@/,
      "node list": /^n3 .* alive/m,
      "--dry-run": /\bn\d\b/,
      "--ports": /blog\.\S+:8081/,
      "policy explain": /\bn\d\b/,
      "beacon": /^n3 /m,
      "proof verify": /\bVALID\b/,
    },
    after: "until curl http://10.77.0.3:8080/; do sleep 1; done",
  },
  "docs/reference/api.md": {
    omitted: /n1:800/,
    before: { "call Deploy": `echo 'services: { web: { image: "nginx:1" } }' >compose.yaml` },
    prints: { "/Spawn": /"id"/, "call Rollback": /"outcome"/, "token list": /^ci /m },
    after: "hypercore down; rm compose.yaml",
  },
  "docs/reference/workloads.md": {
    before: {
      "curl ": "until curl -H 'Host: web.example.com' http://127.0.0.1:8080/; do sleep 1; done",
      "gzip": "date >access.log",
      "cp web:/etc/nginx/nginx.conf": "hypercore exec web mkdir /srv; mkdir html",
      "backup.db": "date >backup.db",
    },
    prints: { "curl ": /Welcome to nginx/, "tar -t": /nginx\.conf/ },
  },
  "docs/guides/install.md": {
    omitted: /install|node add/,
    prints: { "node list": /^n3 .* alive/m, "join-token": /--join \S+@/ },
  },
  "docs/guides/applications.md": {
    omitted: /metrics/,
    before: {
      "hypercore up": `echo '${COMPOSE_FILE}' >compose.yaml`,
      "hypercore down": "curl http://10.77.0.2/",
      "deploy.sh": "rm compose.yaml",
      "hypercore deploy": IN_GUESTBOOK,
      "secret set": "echo s3cret >password.txt",
    },
    prints: {
      " ps": /db\.1 .* running/,
      "apps guestbook": /guestbook: running/,
      "secret list": /^shop_password .*web/m,
    },
    after: `hypercore remove guestbook --volumes; echo '${SECRETS_FILE}' >compose.yaml; hypercore up
      hypercore exec db cat /run/secrets/shop_password | grep s3cret; hypercore down -v; rm compose.yaml`,
  },
  "docs/guides/backups.md": {
    // recovery/ runs the commands for offsite backups. `./.env` needs a managed directory.
    omitted: /offsite|backup recover|\.\/\.env/,
    before: {
      "up --backup": `echo '${SHOP}' >compose.yaml`,
      "hypercore backup shop":
        "hypercore exec shop/web sh -c 'mkdir /uploads/2025; echo logo >/uploads/logo.png'",
      "backup list shop/web": "hypercore exec shop/web rmdir /uploads/2025",
    },
    prints: { "volume restore": /old-uploads/ },
    after: "test -s logo.png; hypercore down --volumes; rm compose.yaml",
  },
  "docs/guides/networks.md": { omitted: /example\/shop/, before: { "psql -h db": DATABASE_IS_UP } },
  "docs/guides/single-container.md": {
    before: {
      "curl ": "until curl http://127.0.0.1:8080/; do sleep 1; done",
      "run --rm": `test -z "$(hypercore list --quiet)"`,
      "stop report": "hypercore list | grep report",
      "--name db": "hypercore node cordon n3",
      "create table": `hypercore node uncordon n3; ${DATABASE_IS_UP}`,
      "move db": `${SPAWN_DATABASE}; ${DATABASE_IS_UP}`,
      "count(*)": DATABASE_IS_UP,
    },
    prints: { "curl ": /Welcome to nginx/, "count(*)": /1000/ },
  },
  // The exit code of `check` depends on this machine's disk.
  "docs/guides/monitoring.md": {
    omitted: /check|shop|events/,
    prints: { "info": /3 alive/, "dashboard": /#login=/ },
  },
  // It revokes n3, so it is the last page.
  "docs/guides/maintenance.md": {
    // clusters/reboots_test.ts runs the script that reboots the machines, and updates/ the upgrade.
    omitted: /reboot|boot_id|^set -e|^for node|^done|hypercore upgrade/,
    before: {
      "move web": "hypercore node cordon n3; hypercore spawn nginx:1 --name web; hypercore node uncordon n3",
      "drain": `hypercore volume list | awk '$2 == "n1" {print $1}' | xargs -rn1 hypercore volume remove`,
      "node revoke": "hypercore stop web",
    },
    prints: { "ssh://": /^n3 .* alive/m },
  },
};

Deno.test("the commands of the README and the tutorials succeed", async (t) => {
  await using cluster = await LiveCluster.start(3);
  const [n1] = cluster.agents;
  const nginx = await nginxImage(), postgres = await postgresImage();
  const images = {
    "nginx:1": nginx,
    "nginx:2": nginx,
    "busybox:1": busyboxImage(),
    "postgres:15": postgres,
    "postgres:17": postgres,
  };
  for (const [name, image] of Object.entries(images)) await n1.load(image, name);
  const shell = await readerShell(n1);
  for (const [page, { omitted, before = {}, prints = {}, after = "" }] of Object.entries(TUTORIALS)) {
    if (!(Deno.env.get("HYPERCORE_STEPS") ?? "").split(",").some((part) => page.includes(part))) continue;
    await step(t, page, async () => {
      const commands = commandsOf(page).filter((command) => !omitted?.test(command));
      for (const part of Object.keys({ ...before, ...prints })) {
        assert(commands.some((each) => each.includes(part)), part);
      }
      const definitions: string[] = [];
      for (const command of commands) {
        const entry = <T>(table: Record<string, T>) =>
          Object.entries(table).find(([part]) => command.includes(part))?.[1];
        const script = [...definitions, `{ ${entry(before) ?? ":"}; } >&2`, command].join("\n");
        assert.match(await shell(script), entry(prints) ?? /^/, command);
        if (/^(export )?\w+(=|\(\))/.test(command)) definitions.push(command);
      }
      await shell(after);
      for (const { id } of await listOn(n1)) await n1.ok("stop", id);
      await until("no workload is left", async () => (await n1.list()).length === 0);
    });
  }
});

/** Returns a function that runs a script on a node, in a new folder. That returns the output, or throws. */
async function readerShell(agent: LiveAgent): Promise<(script: string) => Promise<string>> {
  const { env } = await sshMachine(agent);
  const dir = `${agent.dir}/shop`;
  await Deno.mkdir(dir);
  return async (script) => {
    const here = script.replaceAll("/var/lib/hypercore", agent.dataDir).replaceAll(
      "10.0.0.1",
      TestLan.address(0),
    )
      .replace(/--at \d\S+/, `--at ${new Date().toISOString()}`)
      .replace("remove --purge ", "$&--yes ") // The reader confirms.
      .replaceAll("examples/", `${EXAMPLES}/`);
    const { code, stdout, stderr } = await agent.host.runCommand({
      program: "bash",
      args: [
        "-eo",
        "pipefail",
        "-c",
        `cd ${dir}; sudo() { "$@"; }; curl() { command curl --fail-with-body -sS "$@"; }\n${here}`,
      ],
      env: agent.cliEnv({ ...env, POSTGRES_PASSWORD: "example" }),
      timeoutMs: 5 * DEADLINE_MS,
    });
    assert.equal(code, 0, `${script}\n${stdout}${stderr}`);
    return stdout;
  };
}
