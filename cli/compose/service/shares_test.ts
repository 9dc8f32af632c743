import assert from "node:assert/strict";
import { exclusiveShares } from "../../../agent/spec/shares.ts";
import { errorOf, readFiles } from "../testing.ts";
import { shareSource } from "./shares.ts";

const VOLUMES =
  `volumes: {films: {driver_opts: {type: cifs, device: //nas/media, o: "user=anna,pass=kettle"}}}`;

async function read(keys: string) {
  const project = await readFiles({ "compose.yaml": `services: {web: {image: x, ${keys}}}\n${VOLUMES}` });
  return { ...project, template: project.application.services[0].template };
}

Deno.test("a share's address names the server that the kernel connects to", () => {
  for (
    const [type, device, o, address] of [
      ["nfs", ":/export/", "addr=10.0.0.5,nolock", "nfs://10.0.0.5/export"],
      ["nfs4", "nas:/", "", "nfs4://nas/"],
      ["nfs", "nas:/a", "addr=one,addr=two", "nfs://two/a"],
      ["nfs", "[fd00::5]:/a", "", "nfs://[fd00::5]/a"],
      ["cifs", "//nas/My Films", "ip=10.0.0.5", "cifs://10.0.0.5/My%20Films"],
      ["cifs", "\\\\nas\\media\\films", "", "cifs://nas/media/films"],
    ]
  ) assert.equal(shareSource({ type, device, o }), address);
});

Deno.test("a share's options are a file content, and not part of the request", async () => {
  const { application, template, noteTexts } = await read(
    "volumes: [{type: volume, source: films, target: /films, volume: {subpath: new}}]",
  );
  assert.deepEqual(exclusiveShares(template), ["cifs://nas/media/new"]);
  assert.equal(template.userns, "host");
  assert.match(noteTexts.join(), /without a user namespace/);
  assert.deepEqual(template.files.map(({ target }) => target), ["/films"]);
  assert.equal(new TextDecoder().decode(application.contents[0].data), "user=anna,pass=kettle");
  assert.doesNotMatch(Deno.inspect([template, noteTexts], { depth: Infinity }), /kettle/);
});

Deno.test("readers and the shares in shared_folders are not exclusive", async () => {
  for (
    const keys of ["volumes: [films:/a:ro]", "volumes: [films:/a], x-hypercore: {shared_folders: [films]}"]
  ) {
    assert.deepEqual(exclusiveShares((await read(keys)).template), []);
  }
});

Deno.test("a microVM with a share is rejected", async () => {
  assert.match(
    await errorOf(`services: {web: {image: x, runtime: vm, volumes: [films:/a]}}\n${VOLUMES}`),
    /a microVM cannot mount a network share/,
  );
});
