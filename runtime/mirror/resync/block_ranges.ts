/**
 * Represents sets of blocks as lists of ranges, so that the length of a list does not depend on the size of
 * the image. Ranges are in order, and do not overlap.
 *
 * @module
 */
import type { BlockRange } from "../contract.ts";

/** Returns the numbers of the blocks in a range. */
export function blocksOf({ first, count }: BlockRange): number[] {
  return Array.from({ length: count }, (_, index) => first + index);
}

/** Groups block numbers into ranges of consecutive blocks, each with at most `maxCount` blocks. */
export function rangesOf(blocks: readonly number[], maxCount = Infinity): BlockRange[] {
  const ranges: BlockRange[] = [];
  for (const block of blocks) {
    const last = ranges.at(-1);
    if (last !== undefined && endOf(last) === block && last.count < maxCount) last.count++;
    else ranges.push({ first: block, count: 1 });
  }
  return ranges;
}

/** Returns the number of the first block after a range. */
export function endOf({ first, count }: BlockRange): number {
  return first + count;
}

export function countBlocks(ranges: readonly BlockRange[]): number {
  return ranges.reduce((sum, { count }) => sum + count, 0);
}

/** Returns the blocks that are in any of the lists, whose ranges may be in any order. */
export function unite(...lists: readonly BlockRange[][]): BlockRange[] {
  const united: BlockRange[] = [];
  for (const { first, count } of lists.flat().sort((a, b) => a.first - b.first)) {
    const last = united.at(-1);
    if (last === undefined || endOf(last) < first) united.push({ first, count });
    else last.count = Math.max(last.count, first + count - last.first);
  }
  return united;
}

/** Returns the parts of `ranges` that are not in `removed`. */
export function subtract(ranges: readonly BlockRange[], removed: readonly BlockRange[]): BlockRange[] {
  const left: BlockRange[] = [];
  let at = 0;
  for (const range of ranges) {
    for (let { first } = range; first < endOf(range);) {
      while (at < removed.length && endOf(removed[at]) <= first) at++;
      const gap = removed.at(at) ?? { first: Infinity, count: 0 };
      if (gap.first > first) left.push({ first, count: Math.min(gap.first, endOf(range)) - first });
      first = endOf(gap);
    }
  }
  return left;
}

/** Yields the numbers of the blocks in lists of at most `maxCount`. */
export function* batchesOf(ranges: readonly BlockRange[], maxCount: number): Generator<number[]> {
  const batch: number[] = [];
  for (const range of ranges) {
    for (let block = range.first; block < endOf(range); block++) {
      if (batch.push(block) === maxCount) yield batch.splice(0);
    }
  }
  if (batch.length > 0) yield batch;
}

/** Splits ranges into their first `count` blocks, and the rest. */
export function takeBlocks(ranges: readonly BlockRange[], count: number): [BlockRange[], BlockRange[]] {
  let at = 0;
  while (at < ranges.length && ranges[at].count <= count) count -= ranges[at++].count;
  const taken = ranges.slice(0, at);
  const rest = ranges.slice(at);
  if (count > 0 && rest.length > 0) {
    taken.push({ first: rest[0].first, count });
    rest[0] = { first: rest[0].first + count, count: rest[0].count - count };
  }
  return [taken, rest];
}
