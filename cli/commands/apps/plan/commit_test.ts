import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempDisposableSync } from "node:fs";
import { commitOf } from "./commit.ts";

Deno.test("a project in a checkout has its commit, and any other has none", async () => {
  using temporary = mkdtempDisposableSync("/tmp/commit-");
  const identity = ["-c", "user.name=CI", "-c", "user.email=ci@example.com", "-c", "commit.gpgSign=false"];
  const git = (...args: string[]) =>
    `${execFileSync("git", ["-C", temporary.path, ...identity, ...args])}`.trim();
  const project = `${temporary.path}/deploy`;
  mkdirSync(project);
  assert.equal(await commitOf(project), undefined);
  git("init", "--quiet");
  assert.equal(await commitOf(project), undefined);
  git("commit", "--quiet", "--allow-empty", "--message", "Größe: 100 %\n\nDetails");
  const commit = await commitOf(project);
  assert.deepEqual([commit?.id, commit?.subject], [git("rev-parse", "HEAD"), "Größe: 100 %"]);
});
