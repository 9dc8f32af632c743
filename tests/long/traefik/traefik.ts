import assert from "node:assert/strict";
import { debianLayer } from "../../support/debian_layer.ts";
import { busyboxImage, type TestImage } from "../../support/images.ts";

/** One release of each major version of Traefik. They use different versions of Docker's API. */
export const VERSIONS = ["3.7.1", "2.11.2"];

/** Returns the path of Traefik's program. The first call on a machine downloads it. */
export async function traefikProgram(version: string): Promise<string> {
  const script = new URL("../../../tools/traefik.sh", import.meta.url).pathname;
  const { success, stdout } = await new Deno.Command(script, { args: [version], stderr: "inherit" }).output();
  assert(success, `Cannot get Traefik ${version}`);
  return new TextDecoder().decode(stdout).trim();
}

/** Returns an image that runs Traefik. As in the official image, `/var/run` is a link to `/run`. */
export async function traefikImage(version: string): Promise<TestImage> {
  return busyboxImage({
    compression: "zstd",
    // Traefik needs the dynamic loader, which comes with any of Debian's programs.
    layers: [await debianLayer({ programs: ["/usr/bin/true"] }), {
      "bin/traefik": { bytes: await Deno.readFile(await traefikProgram(version)), mode: 0o755 },
      "run": { dir: true },
      "var": { dir: true },
      "var/run": { symlink: "../run" },
    }],
    config: { Entrypoint: ["/bin/traefik"], Cmd: [], ExposedPorts: { "80/tcp": {} } },
  });
}
