/**
 * Resolves competing claims to names in the proxy's routing table: computes one result per name from all
 * claims to that name. The cost of a change depends only on the number of claims to the changed name.
 */
export class Claims<Claim, Result> {
  readonly #claims = new Map<string, Claim[]>();
  readonly #results = new Map<string, Result>();
  readonly #unsettled = new Set<string>();

  /**
   * `decide` computes the result for a name from the claims to the name. It gets at least one claim, sorted
   * by `compare`.
   */
  constructor(
    private readonly rules: { compare: (a: Claim, b: Claim) => number; decide: (claims: Claim[]) => Result },
  ) {}

  /**
   * Returns what a lower-case host name routes to, as the last call of {@linkcode settle} has decided among
   * the workloads and services that claim the name. Returns undefined if none has claimed it.
   */
  get(name: string): Result | undefined {
    return this.#results.get(name);
  }

  /**
   * Registers that a workload or service wants to serve a host name, ignoring case. Returns a function that
   * withdraws this claim.
   */
  add(name: string, claim: Claim): () => void {
    const key = name.toLowerCase();
    const claims = this.#claims.getOrInsert(key, []);
    claims.push(claim);
    this.#unsettled.add(key);
    return () => {
      claims.splice(claims.indexOf(claim), 1);
      this.#unsettled.add(key);
    };
  }

  /**
   * For each name that has gained or lost a claimant since the last call, decides again which claimant gets
   * the name.
   */
  settle(): void {
    for (const name of this.#unsettled) {
      const claims = this.#claims.get(name)!.sort(this.rules.compare);
      if (claims.length > 0) this.#results.set(name, this.rules.decide(claims));
      else for (const map of [this.#claims, this.#results]) map.delete(name);
    }
    this.#unsettled.clear();
  }
}
