/**
 * Usage: hourly sums of the proofs, which each node signs for each application and single workload.
 * record.ts defines the signed record, totals.ts adds records up, and owners.ts separates the owners of a name.
 */
