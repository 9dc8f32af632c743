import assert from "node:assert/strict";
import type { DescService } from "@bufbuild/protobuf";
import type { Client } from "@connectrpc/connect";

/**
 * Returns `members` as a `T`, for a test that needs only a part of a collaborator. Unlike with a cast, the compiler checks the given
 * members. Omitted members are undefined.
 */
export function fake<T>(members: NoInfer<Fake<T>>): T {
  return members as T;
}

/** Returns a replacement for `PeerNetwork.client` that has only `service`, with the methods that `of` returns for a node. */
export function fakeClients<S extends DescService>(
  service: S,
  of: (nodeId: string) => NoInfer<Fake<Client<S>>>,
): <Wanted extends DescService>(wanted: Wanted, nodeId: string) => Client<Wanted> {
  return <Wanted extends DescService>(wanted: Wanted, nodeId: string) => {
    assert.equal(wanted.typeName, service.typeName);
    return of(nodeId) as Client<Wanted>;
  };
}

/** Any subset of `T`, at every depth, including the results of functions. As with methods, a function may narrow its parameters. */
export type Fake<T> = unknown extends T ? T
  : T extends (...args: infer Args) => infer Result ? { method(...args: Args): FakeResult<Result> }["method"]
  : T extends Promise<infer Value> ? Promise<FakeResult<Value>>
  : T extends readonly (infer Item)[] ? readonly Fake<Item>[]
  : T extends AsyncGenerator<infer Item> ? AsyncGenerator<Fake<Item>>
  : T extends ReadonlySet<unknown> ? T
  : T extends object ? T | { readonly [Key in keyof T]?: Fake<T[Key]> }
  : T;

type FakeResult<T> = [T] extends [void] ? unknown : Fake<T>;
