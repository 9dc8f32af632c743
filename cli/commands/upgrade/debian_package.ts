import { dirname } from "node:path";
import { runCommand } from "../../../runtime/lib/command.ts";
import { ignoreMissing, removeAll } from "../../../runtime/lib/files.ts";
import { aptInstallFile, aptOutput } from "../install/apt.ts";
import { executablePath, NO_RESTART_VARIABLE, PACKAGE_LAYOUT } from "../install/layout.ts";

const NAME = "hypercore";
const APT = { run: runCommand };

/**
 * Unpacks a package into the folder that contains it, and returns the path of its executable. Throws an Error if it is another package, or
 * if apt could not install it here. Changes nothing else.
 */
export async function unpackPackage(path: string): Promise<string> {
  const name = (await aptOutput(APT, ["dpkg-deb", "--field", path, "Package"])).trim();
  if (name !== NAME) throw new Error(`it is the package ${name}`);
  await aptInstallFile(path, { ...APT, simulates: true });
  const root = `${dirname(path)}/files`;
  await aptOutput(APT, ["dpkg-deb", "--extract", path, root]);
  return root + executablePath(PACKAGE_LAYOUT);
}

/** Installs a package without restarting the agent. Throws an Error with apt's reason. */
export function installPackage(path: string): Promise<void> {
  return aptInstallFile(path, { ...APT, env: { [NO_RESTART_VARIABLE]: "1" } });
}

/** Builds the installed package again from its files, because apt keeps no copy of a package that it got as a file. Throws an Error. */
export async function repackInstalled(path: string): Promise<void> {
  const query = (...args: string[]) => aptOutput(APT, ["dpkg-query", ...args]);
  const root = await Deno.makeTempDir({ dir: dirname(path), prefix: ".hypercore-" });
  try {
    for (const file of (await query("--listfiles", NAME)).match(/^\/.*/gm) ?? []) {
      // dpkg can be set to leave out documentation.
      const info = await Deno.stat(file).catch(ignoreMissing);
      if (info?.isDirectory) await makePublicDirectory(root + file);
      else if (info !== undefined) await Deno.copyFile(file, root + file);
    }
    await makePublicDirectory(`${root}/DEBIAN`);
    for (const file of (await query("--control-path", NAME)).match(/^\/.*/gm) ?? []) {
      await Deno.copyFile(file, `${root}/DEBIAN/${file.split(".").at(-1)}`);
    }
    const control = (await query("--status", NAME)).replace(/^(Status|Config-Version): .*\n/gm, "");
    await Deno.writeTextFile(`${root}/DEBIAN/control`, control);
    // The executable is compressed already.
    await aptOutput(APT, ["dpkg-deb", "--root-owner-group", "-Znone", "--build", root, path]);
  } finally {
    await removeAll(root);
  }
}

async function makePublicDirectory(path: string): Promise<void> {
  await Deno.mkdir(path, { recursive: true });
  await Deno.chmod(path, 0o755); // whatever the umask is
}
