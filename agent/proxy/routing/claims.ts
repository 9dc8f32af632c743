/** What names lead to. Several parties can claim a name; a change costs only as much as that name has claims. */
export class Claims<Claim, Result> {
  readonly #claims = new Map<string, Claim[]>();
  readonly #results = new Map<string, Result>();
  readonly #unsettled = new Set<string>();

  /** `decide` returns what a name leads to. It gets at least one claim, in the order of `compare`. */
  constructor(
    private readonly rules: { compare: (a: Claim, b: Claim) => number; decide: (claims: Claim[]) => Result },
  ) {}

  /** Returns what a name in lower case led to at the last {@linkcode settle}; undefined if nobody claimed it. */
  get(name: string): Result | undefined {
    return this.#results.get(name);
  }

  /** Claims a name in any case. Returns a function that withdraws the claim. */
  add(name: string, claim: Claim): () => void {
    const key = name.toLowerCase();
    const claims = this.#claims.get(key) ?? [];
    this.#claims.set(key, claims);
    claims.push(claim);
    this.#unsettled.add(key);
    return () => {
      claims.splice(claims.indexOf(claim), 1);
      this.#unsettled.add(key);
    };
  }

  /** Decides the names whose claims have changed. */
  settle(): void {
    for (const name of this.#unsettled) {
      const claims = this.#claims.get(name)!.sort(this.rules.compare);
      if (claims.length > 0) this.#results.set(name, this.rules.decide(claims));
      else for (const map of [this.#claims, this.#results]) map.delete(name);
    }
    this.#unsettled.clear();
  }
}
