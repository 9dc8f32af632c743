/**
 * Builds the Debian package: package.ts ARCHITECTURE DIRECTORY. The directory has the release's executable and list of components, and
 * gets the package. Its files are those of `hypercore install`, and have the time $SOURCE_DATE_EPOCH.
 */

import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { executablePath, installedFiles, PACKAGE_LAYOUT } from "../../cli/commands/install/layout.ts";
import { missingPackages } from "../../cli/commands/install/machine.ts";
import { buildProgram } from "../../cli/commands/mod.ts";
import { denoIo } from "../../cli/io.ts";
import { versionInfo } from "../../cli/version.ts";
import { POSTINST, PREINST, PRERM } from "./maintainer_scripts.ts";
import { manPages } from "./man_pages.ts";

const [architecture, directory] = Deno.args;
const { version } = versionInfo();
const epoch = Number(Deno.env.get("SOURCE_DATE_EPOCH"));
const root = Deno.makeTempDirSync();
try {
  writeContent();
  writeControl();
  run("find", ".", "-exec", "touch", "--date", `@${epoch}`, "{}", "+");
  run("chmod", "-R", "u=rwX,go=rX", ".");
  // The executable is compressed already.
  const file = `${Deno.realPathSync(directory)}/hypercore_${version}_${architecture}.deb`;
  run("dpkg-deb", "--root-owner-group", "-Znone", "--build", ".", file);
} finally {
  Deno.removeSync(root, { recursive: true });
}

function writeContent(): void {
  write(
    executablePath(PACKAGE_LAYOUT),
    Deno.readFileSync(`${directory}/hypercore-linux-${architecture}`),
    0o755,
  );
  for (const { path, text } of installedFiles(PACKAGE_LAYOUT).filter(({ isSettings }) => !isSettings)) {
    write(path, text);
  }
  const date = new Date(epoch * 1000).toISOString().slice(0, 10);
  for (const [name, text] of manPages(buildProgram(denoIo(), () => {}), { version, date })) {
    write(`/usr/share/man/man1/${name}.1`, text);
  }
  write(
    "/usr/share/doc/hypercore/changelog",
    Deno.readFileSync(new URL("../../CHANGELOG.md", import.meta.url)),
  );
  run("gzip", "-9nr", "usr/share/man", "usr/share/doc");
  write(
    "/usr/share/doc/hypercore/copyright",
    "Hypercore has the licence in /usr/share/common-licenses/Apache-2.0.\n\n" +
      Deno.readTextFileSync(`${directory}/components.txt`),
  );
}

function writeControl(): void {
  const files = run("find", "usr", "-type", "f").trim().split("\n").sort();
  const sizeKibibytes = files.reduce(
    (sum, file) => sum + Math.ceil(Deno.statSync(`${root}/${file}`).size / 1024),
    0,
  );
  write("/DEBIAN/md5sums", run("md5sum", ...files));
  write("/DEBIAN/preinst", PREINST, 0o755);
  write("/DEBIAN/postinst", POSTINST, 0o755);
  write("/DEBIAN/prerm", PRERM, 0o755);
  write(
    "/DEBIAN/control",
    `Package: hypercore
Version: ${version}
Architecture: ${architecture}
Maintainer: The Hypercore authors
Section: admin
Priority: optional
Installed-Size: ${sizeKibibytes}
Depends: libc6 (>= 2.31), libgcc-s1, ${missingPackages(() => false, { needsWireGuard: true }).join(", ")}
Recommends: ca-certificates, catatonit, openssh-client, qemu-system-common, qemu-utils, restic
Description: leaderless orchestrator of containers and microVMs
 Runs applications from Compose files on one or many Linux machines, without a
 control plane. Every node runs the same agent, and accepts any command.
`,
  );
}

function write(path: string, content: string | Uint8Array, mode = 0o644): void {
  Deno.mkdirSync(dirname(root + path), { recursive: true });
  writeFileSync(root + path, content, { mode });
}

function run(program: string, ...args: string[]): string {
  return execFileSync(program, args, { cwd: root, encoding: "utf8" });
}
