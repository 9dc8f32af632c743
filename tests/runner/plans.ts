/**
 * How the files of a tier are divided among processes. Long jobs come first, so that no core is idle at the end. The groups are large,
 * because `deno test` has no cache of compiled code: each process loads and compiles the agent anew.
 *
 * @module
 */

/** Returns the files of each process of the unit tests. */
export function unitGroups(files: readonly string[]): string[][] {
  return divide(files, [
    [/^tests\/sim\/(sim|cluster|apps|nodes\/nodes)_/, 1],
    [/^tests\/(sim|fuzz)\//, 8],
    [/./, 150],
  ]);
}

/** Returns the files of each process of the system tests. Those of one process share an agent (tests/e2e/support/shared_agent.ts) and a containerd. */
export function systemGroups(files: readonly string[]): string[][] {
  const sharesAgent = {
    test: (file: string) => /_e2e_/.test(file) && Deno.readTextFileSync(file).includes("sharedAgent"),
  };
  return divide(files.toReversed(), [
    [/\/(site\/story|trust_cluster|microvm)_e2e/, 1],
    [/^tests\/interop\//, 3],
    [/^tests\/cluster\//, 10],
    [sharesAgent, 4],
    [/^runtime\/container\//, 4],
    [/^tests\/.*cluster/, 1],
    [/^tests\//, 5],
    // These measure the memory of their process.
    [/transfer_e2e/, 1],
    [/_e2e_/, 10],
    [/./, 8],
  ]);
}

/** Gives each file to the first rule that matches it, and cuts the files of a rule into groups of its size. */
function divide(
  files: readonly string[],
  rules: [matcher: Pick<RegExp, "test">, size: number][],
): string[][] {
  const byRule = Map.groupBy(files, (file) => rules.find(([matcher]) => matcher.test(file)));
  return rules.flatMap((
    rule,
  ) => [...Map.groupBy(byRule.get(rule) ?? [], (_, at) => Math.floor(at / rule[1])).values()]);
}
