import assert from "node:assert/strict";
import { sourceFiles } from "../tests/runner/tiers.ts";
import { withDecodedDescriptors } from "./decoded_descriptors.ts";

const ROOT = new URL("../", import.meta.url).pathname;

/** Returns a program that prints all that the library knows about the messages, enums and services of `modules`. */
function printer(modules: readonly string[]) {
  return `
    ${modules.map((path, at) => `import * as m${at} from "${ROOT}${path}";`).join("\n")}
    const LINKS = ["file", "parent", "oneof", "message", "enum", "input", "output"];
    const INDEXES = ["proto", "dependencies", "field", "method", "value"];
    const brief = (key, value) => INDEXES.includes(key) ? undefined : LINKS.includes(key) ? value?.toString() : value;
    const files = [${
      modules.map((_, at) => `m${at}`)
    }].flatMap(Object.values).filter(({ kind }) => kind === "file");
    console.log(JSON.stringify(files, brief, 1));`;
}

async function deno(...args: string[]) {
  const { success, stdout, stderr } = await new Deno.Command(Deno.execPath(), { args, cwd: ROOT }).output();
  assert(success, new TextDecoder().decode(stderr));
  return new TextDecoder().decode(stdout);
}

Deno.test("a bundle with decoded descriptors", async (t) => {
  await using owned = new AsyncDisposableStack();
  const dir = owned.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const bundle = async (source: string) => {
    await Deno.writeTextFile(`${dir}/main.js`, source);
    return await deno("bundle", "--frozen", "--quiet", "--config", "deno.json", `${dir}/main.js`);
  };
  const run = async (code: string) => {
    await Deno.writeTextFile(`${dir}/bundle.js`, code);
    return await deno("run", "--no-config", "--allow-env", `${dir}/bundle.js`);
  };

  await t.step("describes every generated message and service as the library does", async () => {
    const code = await bundle(printer(sourceFiles("_pb.ts")));
    const expected = await run(code);
    assert.match(expected, /"jsonName": "imageRef"/);
    assert.equal(await run(withDecodedDescriptors(code)), expected);
  });

  await t.step("is refused for a program that reads descriptors itself", async () => {
    const code = await bundle(`
      import { AnySchema, FieldOptionsSchema } from "@bufbuild/protobuf/wkt";
      console.log(AnySchema, FieldOptionsSchema);`);
    assert.throws(() => withDecodedDescriptors(code), /the program needs .*FieldOptionsSchema/);
  });
});
