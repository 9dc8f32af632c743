import assert from "node:assert/strict";
import { OOM_REASONS } from "../../agent/spec/resources.ts";
import { DATA, type SmallSite, WEB_PORT, WEB_SERVERS } from "./small_site.ts";

/** Memory of the machine. */
export const MEMORY_MIB = 1_024;
/** The large file repeats a random part of this size, which spares the emulated CPU most of the backup's encryption. */
const PART_MIB = 16;
const PRINT_LARGE = `for n in $(seq ${2 * MEMORY_MIB / PART_MIB}); do cat ${DATA}/part; done`;
/** What the kernel logs about a hang, a failed disk, or a lack of memory outside of the containers. */
const KERNEL_PROBLEM = /.*(blocked for more than|allocation failure|global_oom|I\/O error|EXT4-fs error).*/g;

/** Ways to fill the memory of the machine, in their order. */
export const PRESSURES: Record<string, (site: SmallSite) => Promise<unknown>> = {
  async "a file of twice the memory is written, while a service allocates without end"(site) {
    await site.inDatabase(`head -c ${PART_MIB << 20} /dev/urandom >${DATA}/part; sync ${DATA}/part`);
    // The kernel must then reclaim pages that only the storage daemons can write.
    const allocateMeanwhile = async () => {
      await site.machine.run(
        `until find /run/hypercore/mirrors/*/root/data/large -size +${
          MEMORY_MIB / 2
        }M | grep -q .; do sleep 10; done`,
      );
      await killHog(site);
    };
    await Promise.all([
      site.inDatabase(`${PRINT_LARGE} >${DATA}/large; sync ${DATA}/large`),
      allocateMeanwhile(),
    ]);
  },

  "the volume is backed up": (site) => site.cli("volume", "backup", "shop_data"),

  "a service allocates without end": killHog,
};

/** Asserts that `pressure` ends nothing but the hog, fails no commit, and causes neither a failover nor the loss of the mirror. */
export async function assertUnharmed(
  site: SmallSite,
  pressure: (site: SmallSite) => Promise<unknown>,
): Promise<void> {
  const { machine } = site;
  const since = new Date().toISOString();
  const before = await bystanders(site);
  await machine.run("dmesg --clear");
  await site.commitDuring(() => pressure(site));

  const kernelLog = await machine.run("dmesg");
  assert.deepEqual(kernelLog.match(KERNEL_PROBLEM), null);
  assert.deepEqual(kernelLog.match(/Killed process \d+ \((?!awk\)).*/g), null);
  assert.deepEqual(await bystanders(site), before);
  assert.doesNotMatch(
    await site.cli("events", "--since", since, "--until", "0s"),
    /no longer in sync|failed/,
  );
  for (const name of WEB_SERVERS) {
    assert.ok(await machine.curl(WEB_PORT, "-H", `Host: ${name}`), `${name} is silent`);
  }
}

/** Moves the database to the other copy, and asserts that this has all commits and the large file. Deletes that file. */
export async function assertMirrorHasAll(site: SmallSite): Promise<void> {
  await site.moveDatabase("mirror");
  assert.equal(
    await site.inDatabase("psql -Atc 'select count(distinct n) from commits'"),
    String(site.commits),
  );
  assert.equal(
    await site.inDatabase(`md5sum <${DATA}/large`),
    await site.inDatabase(`${PRINT_LARGE} | md5sum`),
  );
  await site.inDatabase(`rm ${DATA}/large`);
}

async function killHog(site: SmallSite): Promise<void> {
  assert.equal((await site.runHog()).exitReason, OOM_REASONS.node);
}

/** Returns where and since when the workloads other than the hog run. */
async function bystanders({ mirror }: SmallSite): Promise<string[]> {
  return (await mirror.list()).filter(({ name }) => name !== "leaky/hog.1")
    .map(({ name, node, status, startedAt }) => `${name} is ${status} on ${node} since ${startedAt}`).sort();
}
