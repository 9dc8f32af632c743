import assert from "node:assert/strict";
import { existsSync, globSync, readFileSync, statSync } from "node:fs";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { DAY_MS } from "../../support/faked_clock.ts";
import { DISK_BYTES, type Site, VOLUME } from "./site.ts";

/** Lifetime of the first certificate. Its renewal is due near the end of the first month. */
export const FIRST_CERTIFICATE_DAYS = 45;
const MONTH_DAYS = 31;
/** Share of a disk that each release takes, and their number. Together they are larger than the disk. */
const RELEASE_SHARE = 0.13;
const RELEASES = 8;
/** Default of `--image-disk-limit`. */
const LEVEL = 0.85;

/** What happens to the site, in this order. Each chapter leaves it well, and needs no other. */
export const CHAPTERS = [
  { name: "month", claim: "deploys level the disks, and a healthy month sends nothing", run: healthyMonth },
  { name: "renewal", claim: "a closed port 80 is reported weeks before the expiry", run: brokenRenewal },
  { name: "job", claim: "a nightly job that keeps failing is reported", run: brokenJob },
  { name: "backup", claim: "a changed byte is found and healed within a month", run: rottenBackup },
  { name: "mirror", claim: "a changed byte is reported within a week", run: rottenMirror },
  { name: "volume", claim: "a volume that fills up is reported while it takes writes", run: fullVolume },
  { name: "disk", claim: "uploads displace old images, and are reported after that", run: fullDisk },
  { name: "restore", claim: "the newest periodic backup brings all data back", run: restore },
];

async function healthyMonth(site: Site): Promise<void> {
  const first = await site.certificate();
  await site.restartAuthority(60);
  let releases = 0;
  const releaseTwice = async () => {
    for (let today = 0; today < 2 && releases < RELEASES; today++, releases++) {
      await site.release(RELEASE_SHARE);
      await site.cluster.until("the disks are level", async () => Math.max(...await site.diskUse()) <= LEVEL);
    }
  };
  // A jump far beyond that day would make the renewal overdue.
  const days = daysUntil(site, first.renewsAtMs);
  await site.pass(days, releaseTwice);
  assert.equal(releases, RELEASES);
  await site.cluster.until(
    "it is renewed",
    async () => (await site.certificate()).expiresAtMs > first.expiresAtMs,
  );
  await site.pass(MONTH_DAYS - days);
  await site.restartAuthority();
}

async function brokenRenewal(site: Site): Promise<void> {
  const { renewsAtMs, expiresAtMs } = await site.certificate();
  const rule = "type filter hook output priority 0; tcp dport 80 reject with tcp reset;";
  await site.outside.run("nft", `table ip provider { chain out { ${rule} }; }`);
  await site.pass(daysUntil(site, renewsAtMs));
  await site.cluster.until(
    "a renewal has failed",
    async () => /refused/.test(await site.agent.ok("certificates")),
  );
  await site.pass(3);
  const alert = await site.told(/^firing certificate shop.test$/);
  assert.match(alert.text, /expires in \d\dd.*refused/);
  await site.pass(3);
  await site.outside.run("nft", "delete table ip provider");
  await site.follow(alert);
  await site.told(/^resolved certificate/);
  assert((await site.certificate()).expiresAtMs > expiresAtMs);
}

async function brokenJob(site: Site): Promise<void> {
  await site.sh("rm /data/prices");
  await site.pass(1);
  await site.pass(1);
  const alert = await site.told(/^firing schedule report$/);
  await site.pass(1);
  assert.match(await site.follow(alert), /404 Not Found/);
  await site.sh("touch /data/prices");
  await site.pass(1);
  await site.told(/^resolved schedule/);
}

async function rottenBackup(site: Site): Promise<void> {
  const packs = site.cluster.agents.flatMap(({ dataDir }) => globSync(`${dataDir}/backups/*/data/**`));
  // The middle of the largest pack is a part of the photo, which all later backups need.
  const [pack] = packs.sort((a, b) => statSync(b).size - statSync(a).size);
  flipBit(pack, statSync(pack).size >> 1);
  for (let left = MONTH_DAYS; left > 0 && existsSync(pack); left -= 7) await site.pass(Math.min(7, left));
  await site.cluster.until("the damaged pack is gone", () => !existsSync(pack));
  const copy = `${site.agent.dir}/photo`;
  await site.cluster.until("the newest backup has the photo", async () => {
    return (await site.agent.cli(["cp", "--at", "latest", "shop/db:/data/photo", copy])).code === 0;
  });
  assert(site.photo.equals(readFileSync(copy)));
  await site.pass(1);
  // The webhook learns of it only if the healing takes a while.
  if (site.unread.length === 0) return;
  await site.told(/^firing damage shop_data$/);
  await site.told(/^resolved damage shop_data$/);
}

async function rottenMirror(site: Site): Promise<void> {
  const { agent } = site;
  const [, mirror] = await site.copies();
  const [image] = globSync(`${mirror.dataDir}/volumes/.mirrors/*.img`);
  flipBit(image, readFileSync(image).indexOf(site.photo.subarray(0, 64)));
  await site.pass(8);
  const { text, remedy } = await site.told(/^firing copies shop_data$/);
  assert.match(`${text}; ${remedy}`, /copies differ.*docs\/guides\/mirrors.md/);
  // The steps of that guide. The visits have shown that the workload's own copy is the intact one.
  await site.maintain(async () => {
    await agent.ok("volume", "set", VOLUME, "--copies", "1", "--no-snapshots");
    await agent.ok("volume", "set", VOLUME, "--copies", "2", "--size", "48m");
    await site.copies();
    for (const { name } of await volumesOn(agent)) {
      if (name.includes("-diverged-")) await agent.ok("volume", "remove", name);
    }
  });
  await agent.ok("volume", "compare", VOLUME);
}

async function fullVolume(site: Site): Promise<void> {
  await site.sh(`cd /data; yes | head -c $(($(stat -f -c '%a * %S' .) - (2 << 20))) >log && sync log`);
  const alert = await site.told(/^firing copies shop_data$/);
  assert.match(alert.text, /nearly full/);
  await site.pass(1);
  await site.maintain(() => site.follow(alert, { SIZE: "96m" }));
  await site.sh("yes | head -c 8000000 >>/data/log && sync /data/log");
}

async function fullDisk(site: Site): Promise<void> {
  const { agent, cluster } = site;
  // The other two disks keep their old images for the restore.
  const having = await site.copies();
  const at = cluster.agents.findIndex((each) => !having.includes(each));
  const node = cluster.agents[at];
  const deploy = { placement: { constraints: [`node.hostname == ${node.name}`] } };
  await site.deploy({
    name: "uploads",
    services: { store: { image: site.image, volumes: ["files:/files"], deploy } },
    volumes: { files: {} },
  });
  const used = async () => (await site.diskUse())[at];
  const uploadUntil = async (share: number) => {
    const bytes = Math.round((share - await used()) * DISK_BYTES);
    await agent.ok(
      "exec",
      "-T",
      "uploads/store",
      "fallocate",
      "-l",
      `${bytes}`,
      `/files/${crypto.randomUUID()}`,
    );
  };
  // A rollback needs the second.
  while (await releasesOn(node) > 2) {
    await uploadUntil(0.88);
    await cluster.until("an old image has made way", async () => await used() < LEVEL);
  }
  await uploadUntil(0.92);
  await site.pass(1);
  const { remedy } = await site.told(RegExp(`^firing disk ${node.name}$`));
  assert.match(remedy, /free up space on/);
  await site.pass(1);
  await agent.ok("remove", "--volumes", "uploads");
  await site.pass(1);
  await site.told(/^resolved disk/);
}

async function restore(site: Site): Promise<void> {
  const checksums = "cd /data && md5sum $(find . -type f | sort)";
  const before = await site.sh(checksums);
  await site.pass(7, async () => {
    await site.sh("rm /data/photo /data/orders");
    await site.maintain(async () => {
      await site.agent.ok("backup", "restore", "shop");
      await site.follow(await site.told(/^firing restore shop_data$/));
    });
    assert.equal(await site.sh(checksums), before);
  });
  await site.pass(1);
}

/** Returns the number of midnights up to the first after a time, which is in milliseconds since the epoch. */
function daysUntil({ clock }: Site, timeMs: number): number {
  return Math.ceil(timeMs / DAY_MS) - Math.floor(clock.nowMs / DAY_MS);
}

async function releasesOn(agent: LiveAgent): Promise<number> {
  await using containerd = agent.containerd();
  const { images } = await containerd.images.list({});
  return new Set(images.filter(({ name }) => name.includes("/web")).map(({ target }) => target!.digest)).size;
}

function flipBit(path: string, offset: number): void {
  const byte = readFileSync(path).readUInt8(offset);
  using file = Deno.openSync(path, { write: true });
  file.seekSync(offset, Deno.SeekMode.Start);
  file.writeSync(Uint8Array.of(byte ^ 1));
  file.syncSync();
}
