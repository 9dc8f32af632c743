import assert from "node:assert/strict";
import { runCommand } from "../lib/command.ts";
import { databaseAt, databaseIn, databaseInShare } from "./databases.ts";

Deno.test("a database is recognized by the target of its mount", () => {
  const table: [string, string[], string, string | undefined][] = [
    ["/var/lib/postgresql", [], "db", "PostgreSQL"],
    ["/var/lib/postgresql/data/", [], "db", "PostgreSQL"],
    ["/srv", ["PGDATA=/srv/pg"], "postgres:17", "PostgreSQL"],
    ["/srv", ["PGDATA=/srv/pg"], "worker", undefined],
    ["/var/lib/mysql", [], "mariadb", "MySQL or MariaDB"],
    ["/data/db", ["PGDATA=/data/db/pg"], "mongo:8", "MongoDB"],
    ["/data/db", [], "wiki", undefined],
    ["/backups", ["PGDATA=/srv/pg"], "postgres:17", undefined],
    ["/var/lib/mysql-files", [], "mysql", undefined],
    ["/data", [], "mongo", undefined],
  ];
  for (const [target, env, imageRef, name] of table) {
    assert.equal(databaseAt(target, { env, imageRef })?.name, name, `${target} of ${imageRef}`);
  }
});

Deno.test("a database is recognized by its marker file", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  await Deno.mkdir(`${dir}/maria`);
  for (const name of ["ibdata1", "aria_log_control"]) await Deno.writeTextFile(`${dir}/maria/${name}`, "");
  const options = { includesSubdirectories: true };
  assert.equal((await databaseIn(`${dir}/maria`))?.name, "MariaDB");
  assert.equal((await databaseIn(dir, options))?.name, "MariaDB");
  assert.equal(await databaseIn(dir), undefined);
  for (const path of [dir, `${dir}/maria`]) assert.equal((await databaseInShare(path))?.name, "MariaDB");
  await Deno.mkdir(`${dir}/other`);
  await Deno.symlink("../maria", `${dir}/other/link`);
  assert.equal(await databaseInShare(`${dir}/other`), undefined);
  for (const path of ["missing", "maria/ibdata1"]) {
    assert.equal(await databaseIn(`${dir}/${path}`, options), undefined);
  }
});

Deno.test("a database is found in a share that hides its directories from root", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  for (const share of ["private", "open"]) {
    await Deno.mkdir(`${dir}/${share}/data`, { recursive: true });
    await Deno.writeTextFile(`${dir}/${share}/data/PG_VERSION`, "");
  }
  for (const name of ["private", "private/data", "open/data"]) {
    await Deno.chmod(`${dir}/${name}`, 0o700);
    await Deno.chown(`${dir}/${name}`, 999, 999);
  }
  // Without these capabilities root is like any other user, as it is for a server that squashes it.
  const squashed = ["--bounding-set=-dac_override,-dac_read_search", Deno.execPath(), "eval"];
  const program = `import { databaseInShare } from "${import.meta.resolve("./databases.ts")}";
      for (const path of Deno.args) console.log((await databaseInShare(path))?.name);`;
  const { stdout, stderr } = await runCommand({
    program: "setpriv",
    args: [...squashed, program, `${dir}/private`, `${dir}/open`],
    timeoutMs: 60_000,
  });
  assert.equal(stdout, "PostgreSQL\nPostgreSQL\n", stderr);
});
