/**
 * `make test-long NAME=wordpress/second_month`: three projects move in from Docker, and their owner keeps the habits of habits.sh through a failover, the loss of
 * the first machine, and the way back.
 *
 * @module
 */
import assert from "node:assert/strict";
import { dirname } from "node:path";
import { FAILS, OpenShell } from "../../../runtime/managed_directories/testing.ts";
import { TestLan } from "../../support/lan.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import { until } from "../../support/until.ts";
import { ADDRESS, failWithLogs, untilProtected, WEB_USER } from "../../e2e/site/machines.ts";
import { isWhole, joinAddress, step } from "../../e2e/support/live_cluster.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { Author, UPLOAD_AT_RISK_MS } from "./author.ts";
import { Machine } from "../../e2e/support/machine.ts";
import { installWordPress } from "./project.ts";
import { FILES, prepareDocker, PROJECTS } from "./three_projects.ts";

const DIRECTORIES = "uploads blog/plugins blog/state blog/db proxy/conf gallery/thumbnails";
/** The uploads, the folders of the blog and of the proxy, a named volume of the proxy, and a subfolder of the gallery. */
const VOLUMES = 5;
const CURL = "curl --silent --show-error --fail --max-time 10 --noproxy '*'";
const EACH_PROJECT = `for project in ${PROJECTS.join(" ")}; do`;
const RESULTS = `reload: WORD
pull: WORD
drop: WORD WORD
mirror: WORD
archive: WORD WORD WORD
database: ok WORD
`;

interface Round {
  /** What the habits write; another one each time. */
  word: string;
  compose?: "hypercore" | "docker compose";
}

function runHabits(machine: Machine, { word, compose = "hypercore" }: Round) {
  return machine.attempt(
    `COMPOSE='${compose}' SITE=http://${ADDRESS} '${import.meta.dirname}/habits.sh' ${word}`,
  );
}

async function untilSucceeds(machine: Machine, script: string): Promise<void> {
  let last = { code: 0, err: "" };
  await until(() => `${script}: ${last.err}`, async () => (last = await machine.attempt(script)).code === 0);
}

/** Waits until all services answer, and asserts that the habits then have their usual results at the first attempt. */
async function assertHabitsWork(machine: Machine, { word, compose = "hypercore" }: Round): Promise<void> {
  await untilSucceeds(
    machine,
    `ls ${DIRECTORIES}; ${CURL} http://${ADDRESS}/gallery/index.html; ${CURL} http://${ADDRESS}/?release; cd blog
    ${compose} exec -T cron sqlite3 /state/jobs.db "insert into notes values ('${word}')"`,
  );
  const { out, err } = await runHabits(machine, { word, compose });
  assert.equal(out, RESULTS.replaceAll("WORD", word), out + err);
}

async function assertHabitsFail(machine: Machine, word: string): Promise<void> {
  const backups = () => machine.run("find $OFFICE/backup -type f -exec sha256sum {} + | sort");
  const before = await backups(), { out, err } = await runHabits(machine, { word });
  assert.equal(out, RESULTS.replaceAll(/: .*/g, ": fails"), out + err);
  assert.match(err, FAILS);
  assert.equal(await backups(), before);
}

async function assertDockerStartsNothing(machine: Machine): Promise<void> {
  const { code, err } = await machine.attempt("cd blog; docker compose up -d");
  assert.equal(await machine.run("docker ps --format '{{.Names}}'"), "", err);
  assert.notEqual(code, 0);
}

/** Writes the projects. The blog is a clone of a repository in the office. */
async function writeProjects(machine: Machine, office: string): Promise<void> {
  for (const [path, text] of Object.entries(FILES)) {
    await Deno.mkdir(dirname(`${office}/${path}`), { recursive: true });
    await Deno.writeTextFile(`${office}/${path}`, text);
  }
  await machine.run(`
    install --directory --owner=${WEB_USER} uploads; touch uploads/index.html
    cd $OFFICE/blog; git init --initial-branch=main; git config user.name test; git config user.email test@example.com
    git add .; git commit --message first; git clone . /srv/blog
    mv .env /srv/blog; mv ../proxy ../gallery /srv; mkdir ../backup`);
}

Deno.test("a site's owner keeps all habits, and the site outlives its machine", async (t) => {
  await using owned = new AsyncDisposableStack();
  const office = owned.adopt(await makeStateDir("hc-site-"), (dir) => Deno.remove(dir, { recursive: true }));
  const lan = owned.use(await TestLan.create(4)), machines: Machine[] = [];
  const flags = [`--floating-address=${ADDRESS}`, "--failback-after=5s"];
  for (let index = 0; index < 3; index++) {
    machines.push(owned.use(await Machine.create({ lan, index, office, flags })));
    await machines[index].boot();
  }
  const [n1, n2, n3] = machines, agents = () => machines.map(({ agent }) => agent);
  const author = owned.use(new Author(lan.hosts[3], { address: ADDRESS, dir: office }));
  let login = "", heir: Machine, other: Machine;
  const next = (what: string, action: () => Promise<void>) =>
    step(t, what, () => action().catch((cause) => failWithLogs(cause, office)));
  /** Posts and uploads before, during and after an action, and finds all that WordPress has ever confirmed. */
  const whilePosting = async (action?: () => Promise<unknown>) => {
    author.start(login);
    await author.isServed().then(action).then(() => author.isServed()).finally(() => author.stop());
    await author.findsAll();
  };
  const crashHomeNode = () =>
    whilePosting(async () => {
      // The habits sync nothing.
      await author.isServed({ forMs: UPLOAD_AT_RISK_MS });
      await n1.run("sync --file-system /srv");
      await untilProtected(agents(), VOLUMES);
      author.notePowerCut(await n1.cutPower());
    });

  await next("Docker runs three projects on the first of three nodes", async () => {
    const docker = await n1.installDocker();
    await prepareDocker(docker);
    await writeProjects(n1, office);
    await n1.run(`${EACH_PROJECT} (cd $project; docker compose up -d); done`);
    login = await installWordPress(docker, "blog");
    await n1.agent.run();
    for (const { agent } of [n2, n3]) {
      agent.flags = [...agent.flags, "--join", await joinAddress(n1.agent)];
      await agent.run();
    }
    await isWhole(agents());
  });

  await next("the habits work with Docker", async () => {
    await whilePosting();
    await assertHabitsWork(n1, { word: "before", compose: "docker compose" });
  });

  await next("the projects move in together, although a shell is in a folder", async () => {
    await using shell = new OpenShell((options) => n1.agent.host.spawn("bash", [], options));
    await shell.run("cd /srv/uploads");
    const out = await n1.run(
      "cd blog; hypercore up --from-docker --with proxy --with gallery --copies 2 --yes",
    );
    assert.match(out, /run "cd \."/);
    await whilePosting();
    await n1.run("rm -f blog/state/cron.log");
  });

  await next("the habits work after the move", () => assertHabitsWork(n1, { word: "moved" }));

  await next("docker compose up -d starts no second database", () => assertDockerStartsNothing(n1));

  await next("a shell blocks no move to another node, after which the habits fail", async () => {
    await using shell = new OpenShell((options) => n1.agent.host.spawn("bash", [], options));
    const move = async (...flags: string[]) => {
      for (const service of ["blog/wordpress", "proxy/caddy"]) {
        await n1.agent.ok("move", service, ...flags);
      }
    };
    assert.equal(await shell.run("cd /srv/uploads; exec 3>open.txt; echo unsynced >&3"), "");
    await move();
    await assertHabitsFail(n1, "away");
    await move("--to", "n1");
    await untilSucceeds(n1, "grep unsynced uploads/open.txt; test -s blog/state/cron.log");
  });

  await next("the site fails over when its home loses power", crashHomeNode);

  await next("after the boot, the habits fail and harm no backup, and Docker starts nothing", async () => {
    await n1.boot();
    await assertHabitsFail(n1, "booted");
    await assertDockerStartsNothing(n1);
  });

  await next("the data returns by itself, and the habits work", async () => {
    await whilePosting(() => n1.agent.run().then(() => untilSucceeds(n1, `ls ${DIRECTORIES}`)));
    await assertHabitsWork(n1, { word: "returned" });
    await assertDockerStartsNothing(n1);
  });

  await next("the first machine is lost for good, with its projects", async () => {
    await crashHomeNode();
    const plan = await n2.run("hypercore node lost n1 --yes; hypercore node confirm n1");
    assert.match(plan, /blog loses its home[^]*deploy it again once blog has a new home node/);
    // The gallery cannot move, so the harder case is that its volume has survived on the other node.
    const { node } = (await volumesOn(n2.agent)).find(({ name }) => name.startsWith("gallery."))!;
    [heir, other] = node === "n2" ? [n3, n2] : [n2, n3];
  });

  for (const project of PROJECTS) {
    await next(`a checkout makes another machine the home of ${project}`, async () => {
      assert.doesNotMatch(await heir.run(`hypercore checkout ${project} ${project}`), /missing/);
      // Workloads could have written the files of a checkout, so the owner names what they reach.
      const up = `cd ${project}; hypercore up --no-build --yes`;
      const { code, out, err } = await heir.attempt(up);
      if (code === 0) return;
      const grants = /--yes does not grant new access.* or add: (.*)/.exec(out + err)?.[1];
      assert.ok(grants, out + err);
      await heir.run(`${up} ${grants}`);
    });
  }

  await next("the habits work there", async () => {
    await heir.run("cd blog; git diff --exit-code");
    await whilePosting();
    await assertHabitsWork(heir, { word: "rehomed" });
  });

  await next("Docker gets the images and the network there", () => heir.installDocker().then(prepareDocker));

  await next("the data returns to plain folders", async () => {
    assert.match(
      await heir.run("cd blog; ! hypercore down --to-docker --with proxy --with gallery 2>&1"),
      /^! .*floating address[^]*needs your consent/m,
    );
    await heir.run("cd blog; hypercore down --to-docker --with proxy --with gallery --yes");
    assert.doesNotMatch(await heir.run("findmnt --list --output TARGET"), /^\/srv\//m);
  });

  await next("Docker serves all of it without an agent, and the habits work", async () => {
    for (const { agent } of [other, heir]) await agent.end("SIGTERM");
    await other.cutPower();
    await heir.run(`ip address replace ${ADDRESS}/32 dev lan0
      ${EACH_PROJECT} (cd $project; docker compose up -d); done`);
    await lan.hosts[3].run("ip", "neighbour", "flush", "all");
    await whilePosting();
    await assertHabitsWork(heir, { word: "back", compose: "docker compose" });
    assert.equal(
      await heir.run("sqlite3 $OFFICE/backup/jobs.db 'select * from notes'; cat gallery/thumbnails/first"),
      "before\nmoved\nreturned\nrehomed\nback\nsmall\n",
    );
    await heir.run("cd proxy; docker compose exec -T caddy grep -q dropped-before /data/access.log");
  });
});
