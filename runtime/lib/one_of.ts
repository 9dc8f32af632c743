/** Whether `value` is in the list. Unlike with `includes` on a list of strings, a misspelled entry does not compile. */
export function isOneOf<Value extends string>(value: Value, list: readonly NoInfer<Value>[]): boolean {
  return list.includes(value);
}
