import assert from "node:assert/strict";
import { AddressBook, MAX_UNUSED_ADDRESSES, MAX_VIRTUAL_ADDRESSES, type Slot } from "./address_book.ts";

const slotOf = (owner: string): Slot => ({ owner, slot: 1, isExclusive: false });
const slots = (length: number) => Array.from({ length }, (_, at) => slotOf(`app/s${at}`));
const hashOf = (slot: Slot) => new AddressBook([slot]).addressOf(slot)!;
/** Two slots with the same hash. */
const [A, B] = Map.groupBy(slots(5_000), hashOf).values().find(({ length }) => length > 1)!;

Deno.test("nodes agree on the addresses of slots with the same hash, whichever they have seen first", () => {
  const books = [[A], [B], []].map((first) =>
    new AddressBook([A, B], { earlier: new AddressBook(first).entries })
  );
  const [one, ...others] = books.map((book) => [book.addressOf(A)!, book.addressOf(B)!]);
  assert.match(one[0], /^10\.127\.\d+\.\d+$/);
  assert.notEqual(one[0], one[1]);
  assert.deepEqual(others, [one, one]);
  assert.deepEqual(
    books.map((book) => book.slotAt(hashOf(A))),
    [A, B, undefined],
    "for clients that kept it",
  );
});

Deno.test("the address of a removed service is not given to another one", () => {
  const book = new AddressBook([B], { earlier: new AddressBook([A]).entries });
  assert.equal(book.addressOf(A), undefined);
  assert.deepEqual(book.slotAt(hashOf(A)), A);
  assert.notEqual(book.addressOf(B), hashOf(A));
});

Deno.test("rule 8: the number of virtual addresses is limited; unused names make room", () => {
  const all = slots(MAX_VIRTUAL_ADDRESSES), db = slotOf("shop/db");
  const full = new AddressBook([db, ...all], { earlier: new AddressBook(all).entries });
  assert.equal(full.addressOf(db), undefined);
  assert.equal(new Set(all.flatMap((slot) => full.addressOf(slot) ?? [])).size, all.length);
  const next = new AddressBook([db], { earlier: full.entries });
  assert.notEqual(next.addressOf(db), undefined);
  assert.equal(next.entries.length, MAX_UNUSED_ADDRESSES + 1);
});
