#!/usr/bin/env -S node --
// Launcher of the npm package: replaces Node.js by Deno, so that signals and the terminal reach the client itself.
// Without the "--" above, Node.js would take the --env-file of a command for its own.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";

// An import of node:process would open the standard streams, which makes pipes non-blocking, also for Deno.
const { process } = globalThis;
const args = process.argv.slice(2);
if (process.platform === "win32") {
  fail('the client does not run on Windows itself; set up WSL with "wsl --install", and install it there');
}
if (["agent", "cluster"].includes(args[0])) {
  fail("the npm package is only a client; a node needs the release's Debian package or executable");
}
if (process.execve === undefined) fail(`the client needs Node.js 26, and this is ${process.version}`);

const flags = readFileSync(`${import.meta.dirname}/deno-flags`, "utf8").match(/^--.*/gm);
const deno = findDeno();
const env = { ...process.env, DENO_NO_UPDATE_CHECK: "1" };
process.execve(deno, [deno, "run", ...flags, `${import.meta.dirname}/main.js`, ...args], env);

/** Returns the path of Deno, also if npm has not run the install script of its package. */
function findDeno() {
  try {
    return createRequire(import.meta.url)("deno/install_api.cjs").runInstall();
  } catch (error) {
    const reason = error.message.split("\n")[0];
    fail(
      `cannot find Deno: ${reason}; install the client with optional packages, on macOS or Linux with glibc`,
    );
  }
}

function fail(message) {
  console.error(`hypercore: ${message}`);
  process.exit(126);
}
