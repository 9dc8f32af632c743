import assert from "node:assert/strict";
import { databaseAt, databaseIn, databaseInShare } from "./databases.ts";

Deno.test("a database is recognized by the target of its mount", () => {
  const table: [string, string[], string | undefined][] = [
    ["/var/lib/postgresql", [], "PostgreSQL"],
    ["/var/lib/postgresql/data/", [], "PostgreSQL"],
    ["/srv", ["PGDATA=/srv/pg"], "PostgreSQL"],
    ["/var/lib/mysql", [], "MySQL or MariaDB"],
    ["/data/db", [], "MongoDB"],
    ["/backups", ["PGDATA=/srv/pg"], undefined],
    ["/var/lib/mysql-files", [], undefined],
    ["/data", [], undefined],
  ];
  for (const [target, env, name] of table) assert.equal(databaseAt(target, env)?.name, name, target);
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
