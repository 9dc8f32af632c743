import assert from "node:assert/strict";
import { DockerEngine } from "../../apps/docker_engine/engine.ts";
import { dockerContainer, dockerVolume } from "../../apps/docker_engine/testing.ts";
import { findUnmountedFiles, MAX_PATHS, unmountedFilesLines } from "./unmounted_files.ts";

/** Returns the plan's lines for a container with a volume at /srv/app/data, for which `docker diff` prints `diff`. */
async function linesFor(diff: readonly string[], { exitCode = 0 } = {}): Promise<string[]> {
  const dir = await Deno.makeTempDir();
  try {
    const script = `#!/bin/sh\nprintf '%s\\n' "$DIFF" >&${exitCode + 1}; exit ${exitCode}\n`;
    await Deno.writeTextFile(`${dir}/docker`, script, { mode: 0o755 });
    const env = { PATH: dir, DIFF: diff.join("\n") };
    const engine = DockerEngine.find({ environment: () => env, cwd: () => dir })!;
    const container = dockerContainer("shop-web-1", { "/srv/app/data": dockerVolume("shop_data") });
    return unmountedFilesLines(await findUnmountedFiles([container], engine));
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}

const MOUNT_POINT = ["C /srv", "A /srv/app", "A /srv/app/data"];

Deno.test("a migration's plan does not list temporary files, caches or mount points", async () => {
  const scratch = [
    "C /tmp",
    "A /tmp/x",
    "C /run",
    "A /run/nginx.pid",
    "C /var",
    "C /var/cache",
    "A /var/cache/a",
  ];
  const python = ["C /lib", "A /lib/__pycache__", "A /lib/__pycache__/a.pyc"];
  assert.deepEqual(await linesFor([...MOUNT_POINT, ...scratch, ...python, "C /bin", "D /bin/old"]), []);
});

Deno.test("a migration's plan lists the files outside a container's volumes", async () => {
  const uploads = ["A /srv/app/uploads", "A /srv/app/uploads/2026", "A /srv/app/uploads/2026/a b.jpg"];
  const others = ["C /etc", "C /etc/app.conf", "A /tmpfile", "A /two\nA lines"];
  const [heading, ...paths] = await linesFor([...MOUNT_POINT, ...uploads, ...others]);
  assert.match(heading, /^! leaves behind the files that shop-web-1 wrote outside its volumes/);
  assert.deepEqual(paths.map((path) => path.trim()), [
    "/srv/app/uploads/",
    "/tmpfile",
    "/two",
    "/etc/app.conf",
  ]);
});

Deno.test("a migration's plan counts the files that it has no room for", async () => {
  const lines = await linesFor(Array.from({ length: MAX_PATHS + 3 }, (_, at) => `A /file${at}`));
  assert.equal(lines.length, MAX_PATHS + 2);
  assert.match(lines.at(-1)!, /and 3 more, see: docker diff '?shop-web-1/);
});

Deno.test("a migration's plan says if Docker cannot list a container's files", async () => {
  const lines = await linesFor(["the layer is missing"], { exitCode: 1 });
  assert.match(lines.join(), /^! .*shop-web-1.*could not list them .*the layer is missing/);
});
