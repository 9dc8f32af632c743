/**
 * Stands for the values that a node of a later release may send in a field whose type lists its values. No known value has this
 * form, so a misspelled comparison does not compile, and a `switch` is exhaustive only with a default branch.
 */
export type NewerValue = `newer:${string}`;
