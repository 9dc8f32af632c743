import assert from "node:assert/strict";
import { fake } from "../../../../tests/support/fake.ts";
import { readApplication } from "../../../compose/mod.ts";
import type { ImageBuild } from "../../../compose/types.ts";
import type { Io } from "../../../io.ts";
import { NotePrinter } from "../deployment/notes.ts";
import { buildImage } from "./prepare.ts";

const BIND = "RUN --mount=type=bind,source=a,target=/a make";

/** Returns the notes of a build, and in the last line the arguments that the builder gets. */
async function printed(build: Partial<ImageBuild>, isBuildah = true): Promise<string> {
  let text = "";
  const err = (data: string | Uint8Array) =>
    Promise.resolve(void (text += typeof data === "string" ? data : new TextDecoder().decode(data)));
  await buildImage(
    { image: "web", arguments: ["/src"], ...build },
    {
      builder: { program: "/bin/echo", isBuildah },
      notes: new NotePrinter({ io: fake<Io>({ err }), isVerbose: true }),
      io: { err, environment: () => ({}) },
      signal: new AbortController().signal,
    },
  );
  return text;
}

Deno.test("buildah builds a Dockerfile with a bind mount without its layer cache", async () => {
  const binding = [
    BIND,
    "run --mount=target=. make",
    "RUN --mount=type=$KIND,from=stage,target=/a make",
    'RUN --mount=type=cache,target=/c \\\r\n# sources\r\n  --mount="type=bind,target=/a" make',
  ];
  for (const dockerfile of binding) {
    assert.match(
      await printed({ dockerfile }),
      /^note: web: it is built without .* can miss\nbuild --no-cache \/src\n$/,
    );
  }
  for (
    const dockerfile of [`# ${BIND}\nCOPY . .`, "RUN --mount=target=/c,\\\ntype=cache --mount=type=ssh make"]
  ) {
    assert.equal(await printed({ dockerfile }), "build /src\n");
  }
  assert.equal(await printed({ dockerfile: BIND }, false), "build /src\n");
});

Deno.test("buildah uses its layer cache only if the Dockerfile is known", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const isCached = async (build: string) => {
    await Deno.writeTextFile(`${dir}/compose.yaml`, `services: {web: {build: ${build}}}`);
    const input = { files: [], profiles: [], envFiles: [], environment: {}, projectName: "shop", cwd: dir };
    return !(await printed(readApplication(input).builds[0])).includes("--no-cache");
  };
  await Deno.writeTextFile(`${dir}/Dockerfile`, "COPY . .");
  assert.equal(await isCached("."), true);
  await Deno.writeTextFile(`${dir}/Containerfile`, BIND);
  assert.equal(await isCached("."), false);
  assert.equal(await isCached("{dockerfile: Dockerfile}"), true);
  assert.equal(await isCached("https://example.org/web.git"), false);
});

Deno.test("buildah gets only the external caches that it supports", async () => {
  const from = ["localhost:5005/web:latest", "web:1", "type=registry,ref=localhost:5005/cache"];
  const args = [...from.flatMap((cache) => ["--cache-from", cache]), "--cache-to", "type=inline", "/src"];
  assert.match(
    await printed({ arguments: args, dockerfile: "" }),
    /^(note: .* is ignored: .*\n){3}build --cache-from localhost:5005\/cache \/src\n$/,
  );
});
