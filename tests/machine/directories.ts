/**
 * Tests what the jobs of a machine see of its covered folders. `HYPERCORE_STEPS=folders tools/test-machine.sh` runs only this.
 *
 * @module
 */
import assert from "node:assert/strict";
import { step } from "../e2e/support/live_cluster.ts";
import { busyboxImage } from "../support/images.ts";
import { startRegistry } from "../support/registry.ts";
import { Machine } from "./machine.ts";
import { INSTALLED_PACKAGES, readmeCommand, REGISTRY, RELEASE, useRegistry } from "./readme.ts";

const SUITE = Deno.env.get("VM_SUITE")!;
/** Projects on the root file system and on a disk with `nofail`. The first becomes a disk image, as for a mirror. */
const PATHS = ["/srv/site", "/srv/slow-disk/blog"];
const COMPOSE = `
services:
  web: { image: "busybox:1", stop_grace_period: 1s, volumes: ["./data:/data"] }`;
const BOOT_ID = "/proc/sys/kernel/random/boot_id";
const DATA_DISK = "/srv/data-disk";
const UNIT = "hypercore-folders.service";

/** Notes each change of what a job sees in a folder: the name of its file beside the Compose file, `empty` or `error`. */
const POLL = String.raw`#!/usr/bin/perl
use IO::Handle;
my $job = shift;
my $boot = qx(cat ${BOOT_ID});
open(my $log, ">>", "/var/seen") or die;
while (1) {
  for my $path (@ARGV) {
    my $seen = opendir(DIR, $path) ? join(",", grep(!/^(\.|compose|data)/, readdir(DIR))) || "empty" : "error";
    closedir(DIR);
    next if $seen eq $last{$path};
    $last{$path} = $seen;
    syswrite($log, "$job $path $seen $boot");
    $log->sync;
  }
  select(undef, undef, undef, 0.1);
}`;

const ADD_JOBS = String.raw`cd /etc/systemd/system
cat >/usr/local/bin/poll <<'END'
${POLL}
END
chmod +x /usr/local/bin/poll
echo '@reboot root /usr/local/bin/poll cron ${PATHS.join(" ")}' >/etc/cron.d/poll
printf '[Service]\nExecStart=/usr/local/bin/poll timer ${PATHS.join(" ")}\n' >poll.service
printf '[Timer]\nOnBootSec=0\nAccuracySec=1ms\n[Install]\nWantedBy=timers.target\n' >poll.timer
systemctl enable poll.timer`;

/** The slow disk comes only after the unit has run. */
const ADD_DISKS = `cat >/etc/systemd/system/slow.service <<END
[Unit]
DefaultDependencies=no
[Service]
Type=oneshot
ExecStart=sh -c 'while systemctl list-jobs | grep -q ${UNIT}; do sleep 5; done'
END
for disk in slow-disk:nofail,x-systemd.requires=slow.service remote:_netdev data-disk:nofail; do
  name=\${disk%:*}; mkdir /srv/$name; size=16M; [ $name != data-disk ] || size=3G; mke2fs -q -t ext4 /var/$name.img $size
  echo "/var/$name.img /srv/$name ext4 loop,\${disk#*:}" >>/etc/fstab; mount /srv/$name
done; systemctl daemon-reload`;

Deno.test(`jobs on Debian ${SUITE} see the current files of a covered folder, or an error`, async (t) => {
  await using registry = await startRegistry();
  await registry.push(busyboxImage(), "library/busybox:1");
  await using machine = new Machine(SUITE, { lan: `folders-${SUITE}` });
  machine.env.VM_EXTRA = [...INSTALLED_PACKAGES, "cron"].join(" ");
  await machine.create(["cron"]);
  await registry.serveOn(machine, REGISTRY);

  await step(t, "the package is installed, and folders are covered", async () => {
    await useRegistry(machine);
    await machine.put([/hypercore_\S+\.deb/.exec(readmeCommand(".deb"))![0]], { from: RELEASE, to: "/root" });
    await machine.run(
      `${ADD_DISKS}; HYPERCORE_DATA_DIR=${DATA_DISK}/hypercore dpkg --install hypercore_*.deb; systemctl is-active ${UNIT}`,
    );
    // A single machine can only have offsite backups.
    await machine.run("mkdir /var/offsite; hypercore backup offsite set /var/offsite");
    // The agent bars bind mounts where it finds Docker.
    await machine.run("ln -s /bin/true /usr/local/bin/docker");
    for (const path of PATHS) {
      await machine.run(`mkdir -p ${path}; cd ${path}; touch stale; echo '${COMPOSE}' >compose.yaml
        hypercore up --backup every=1h --yes; cd .; mv stale current`);
    }
    await machine.run(`hypercore volume set /srv/site --snapshots; ${ADD_JOBS}`);
  });

  await step(t, "the paths cannot be bound, also from a new namespace as runc does it", async () => {
    for (const path of PATHS) {
      await machine.until(
        `${path} is live`,
        async () => await machine.run(`ls ${path} | grep current || true`) === "current",
      );
      for (const prefix of ["", "unshare --mount --propagation slave"]) {
        await assert.rejects(machine.run(`${prefix} mount --rbind ${path} /mnt`), /mount: \/mnt: /);
      }
    }
  });

  await step(t, "the package cannot be removed, and the node cannot leave", async () => {
    for (const command of ["dpkg --purge hypercore", "hypercore node leave"]) {
      await assert.rejects(machine.run(command), /has managed directories: .*--to-docker/);
    }
    await machine.run("systemctl is-active hypercore");
  });

  await step(t, "a folder on a disk that needs the network is not covered", async () => {
    const plan = await machine.run(
      `mkdir -p /srv/remote/shop/data; cd /srv/remote/shop; echo '${COMPOSE}' >compose.yaml
      hypercore up --backup every=1h --dry-run 2>&1 || true`,
    );
    assert.match(plan, /is on a network file system/);
  });

  await step(t, "after a power cut", async () => {
    await machine.run("sync");
    await restart(machine, "cut");
    assert.deepEqual(await seenUntil(machine, "current"), ["current", "error"]);
  });

  await step(t, "without its disk, the agent waits, and the folders fail", async () => {
    await machine.run("mv /var/data-disk.img /var/away.img; sync");
    await restart(machine, "cut");
    await machine.run("until systemctl status hypercore | grep -q 'is not mounted at'; do sleep 3; done");
    assert.deepEqual(await seenUntil(machine, "error"), ["current", "error"]);
    await assert.rejects(machine.run("hypercore install"), /is not mounted at/);
    assert.equal(await machine.run(`find ${DATA_DISK} /var/lib/hypercore -mindepth 1`), "");
    await machine.run(`mv /var/away.img /var/data-disk.img; mount ${DATA_DISK}`);
    await seenUntil(machine, "current");
  });

  await step(t, "during a shutdown, and after a boot with wrong settings and no agent", async () => {
    await machine.run(
      "echo HYPERCORE_LOG_LEVEL=wrong >>/etc/default/hypercore; systemctl disable hypercore; : >/var/seen",
    );
    await restart(machine, "off");
    assert.deepEqual(await seenUntil(machine, "error"), ["error"]);
    assert.equal(await machine.run("systemctl is-system-running --wait"), "running");
    const complaints = /.*(Failed unmounting|ordering cycle|hypercore.*timed out|cannot block access).*/gi;
    assert.deepEqual((await machine.run("journalctl")).match(complaints), null);
  });

  await step(t, "without the unit, they see empty folders", async () => {
    await machine.run(`systemctl mask ${UNIT}; sync`);
    await restart(machine, "cut");
    await seenUntil(machine, "empty");
  });

  await step(t, "the package can be removed once the folders are released", async () => {
    await machine.run(
      `sed -i /=wrong/d /etc/default/hypercore; systemctl unmask ${UNIT}; systemctl start ${UNIT}
      hypercore agent --release-folders; dpkg --purge hypercore`,
    );
    assert.doesNotMatch(
      await machine.run("ls /srv /srv/*; systemctl list-units --state=active"),
      /^(site|blog)$|hypercore.*service/m,
    );
  });
});

async function restart(machine: Machine, how: "off" | "cut"): Promise<void> {
  await machine.control(how);
  await machine.control("boot");
}

/** Waits until each job has seen `wanted` in each folder since the boot. Returns all that they have ever seen, sorted. */
async function seenUntil(machine: Machine, wanted: string): Promise<string[]> {
  for (const job of ["cron", "timer"]) {
    for (const path of PATHS) {
      await machine.run(
        `until grep -qsx "${job} ${path} ${wanted} $(cat ${BOOT_ID})" /var/seen; do sleep 3; done`,
      );
    }
  }
  return (await machine.run("cut -d ' ' -f 3 /var/seen | sort -u")).split("\n");
}
