/** A denial in the response of a member. All fields are node ids. */
export interface ReportedDenial {
  /** The node that is said to be revoked. */
  target: string;
  /** The node that signed the denial. */
  writer: string;
  /** The node that sent it. A revoked node can sign with any new identity, but answers only with its own. */
  reporter: string;
}

/** Result of {@linkcode judgeDenials}. */
export interface Verdict {
  revoked: ReadonlySet<string>;
  /** Nodes that revoke each other, without a majority for either side. */
  disputed: string[];
}

/**
 * Decides which nodes were revoked, from the responses of `asked` members, some of which may be revoked and lie.
 *
 * A denial holds if no other denial names its writer or its reporter. Denials that a revoked node wrote or reported are void. If
 * nodes revoke each other, a denial holds only if more than half of the asked members report it.
 */
export function judgeDenials(denials: readonly ReportedDenial[], asked: number): Verdict {
  const revoked = new Set<string>();
  // A node cannot dispute its revocation, or anticipate it, by a denial of itself.
  let open = denials.filter(({ target, writer, reporter }) => target !== writer && target !== reporter);
  for (;;) {
    const byTarget = Map.groupBy(open, ({ target }) => target);
    const having = (holds: (reports: ReportedDenial[]) => boolean) =>
      [...byTarget].filter(([, reports]) => holds(reports)).map(([target]) => target);
    const unchallenged = having((reports) =>
      reports.some(({ writer, reporter }) => !byTarget.has(writer) && !byTarget.has(reporter))
    );
    const decided = unchallenged.length > 0
      ? unchallenged
      : having((reports) => new Set(reports.map(({ reporter }) => reporter)).size * 2 > asked);
    if (decided.length === 0) {
      const sources = new Set(open.flatMap(({ writer, reporter }) => [writer, reporter]));
      return { revoked, disputed: [...byTarget.keys()].filter((target) => sources.has(target)) };
    }
    for (const target of decided) revoked.add(target);
    open = open.filter(({ target, writer, reporter }) =>
      ![target, writer, reporter].some((nodeId) => revoked.has(nodeId))
    );
  }
}
