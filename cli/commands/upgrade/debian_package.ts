import { dirname } from "node:path";
import { runCommand } from "../../../runtime/lib/command.ts";
import { ignoreMissing, removeAll } from "../../../runtime/lib/files.ts";
import { aptInstallFile, aptOutput } from "../install/apt.ts";
import { executablePath, NO_RESTART_VARIABLE, PACKAGE_LAYOUT } from "../install/layout.ts";

const NAME = "hypercore";
const APT = { run: runCommand };

/**
 * Unpacks a Debian package into the directory that contains it, and returns the path of its executable.
 * Throws if it is not the Hypercore package, or if apt could not install it here. Installs nothing.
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

/**
 * Rebuilds the installed package from its files, for a rollback. apt keeps no copy of a package that was
 * installed from a file. Throws on failure.
 */
export async function repackInstalled(path: string): Promise<void> {
  const query = (...args: string[]) => aptOutput(APT, ["dpkg-query", ...args]);
  const root = await Deno.makeTempDir({ dir: dirname(path), prefix: ".hypercore-" });
  try {
    for (const file of (await query("--listfiles", NAME)).match(/^\/.*/gm) ?? []) {
      // A listed file may be missing, because dpkg can be configured to omit documentation.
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
    // Build the package without compression (`-Znone`), because the executable is already compressed.
    await aptOutput(APT, ["dpkg-deb", "--root-owner-group", "-Znone", "--build", root, path]);
  } finally {
    await removeAll(root);
  }
}

async function makePublicDirectory(path: string): Promise<void> {
  await Deno.mkdir(path, { recursive: true });
  await Deno.chmod(path, 0o755); // Set the mode explicitly, so that it does not depend on the umask.
}
