import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { allowedPath } from "../access/allowlist.ts";
import { checkContainment, resolveSources } from "./node_paths.ts";

const allowing = (...entries: string[]) => entries.map((entry) => allowedPath(entry)!);

Deno.test("the check of a node's paths", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  for (const name of ["open", "read"]) await Deno.mkdir(`${dir}/${name}`);
  const allowed = allowing(`${dir}/open`, `${dir}/read:ro`);
  const mount = (path: string, isReadOnly = false) => ({
    source: `${dir}/${path}`,
    isReadOnly,
    createsSource: true,
  });

  await t.step("accepts a missing directory only where it can be created, and creates none", async () => {
    await resolveSources([mount("open/a/b"), mount("read", true)], allowed);
    assert.equal(existsSync(`${dir}/open/a`), false);
    await assert.rejects(
      resolveSources([{ ...mount("open/a"), createsSource: false }], allowed),
      /does not exist/,
    );
    await assert.rejects(resolveSources([mount("read/a", true)], allowed), /does not allow/);
  });

  await t.step("gives one command for all that is not allowed, quoted for the shell", async () => {
    await assert.rejects(
      resolveSources([mount("read"), mount("open/..", true), mount("open'; id")], allowed),
      {
        message: `Cannot mount "${dir}/read": the node does not allow it; run this on the node: ` +
          `sudo hypercore node allow ${dir}/read ${dir}:ro '${dir}/open'\\''; id'`,
      },
    );
  });

  await t.step("follows links into an allowed directory, but none out of it", async () => {
    for (
      const [link, target] of [
        ["way", "open"],
        ["open/link", "../read"],
        ["read/link", "../open"],
        ["loop", "loop"],
      ]
    ) {
      await Deno.symlink(target, `${dir}/${link}`);
    }
    assert.deepEqual(await resolveSources([mount("way/a")], allowed), [mount("open/a")]);
    for (const path of ["way/link", "open/link/a", "read/link", "loop"]) {
      await assert.rejects(resolveSources([mount(path, true)], allowed), /is a symbolic link/);
    }
    const [{ source }] = await resolveSources([{ source: "/var/run", isReadOnly: true }], allowing("/"));
    assert.equal(source, "/run");
  });

  await t.step("needs no entry for the time zone, and leaves out its missing files", async () => {
    const resolve = (source: string) => resolveSources([{ source, isReadOnly: true }], []);
    await resolve("/etc/localtime");
    assert.deepEqual(await resolve("/usr/share/zoneinfo/None"), []);
    await assert.rejects(resolve("/usr/share/zoneinfo/../../../etc/passwd"), /does not allow/);
  });

  await t.step(
    "refuses a socket for a microVM, and SYS_ADMIN unless the node accepts setuid files",
    async () => {
      using _socket = Deno.listen({ transport: "unix", path: `${dir}/open/s` });
      await assert.rejects(checkContainment([mount("open/s")], { allowed, isVm: true }), /a microVM cannot/);
      const check = (entry: string) =>
        checkContainment([{ source: "/", isReadOnly: true }], {
          allowed: allowing(entry),
          obstacle: "SYS_ADMIN",
        });
      await assert.rejects(check("/"), /node allow \/:suid$/);
      await check("/:suid");
    },
  );
});
