/**
 * Tests NFS and CIFS volumes against the kernel's NFS server and Samba. The node and both servers run in an
 * emulated machine, because the kernel on which the other tests run may have neither file system.
 *
 * @module
 */
import assert from "node:assert/strict";
import { step } from "../../e2e/support/live_cluster.ts";
import { Machine, ROOT } from "../../machine/machine.ts";
import { REGISTRY, useRegistry } from "../../machine/readme.ts";
import { busyboxImage } from "../../support/images.ts";
import { startRegistry } from "../../support/registry.ts";

const PACKAGES =
  "containerd runc containernetworking-plugins iptables nftables conntrack rsync e2fsprogs kmod " +
  "nfs-kernel-server samba";
/** The servers have this second address of the machine, so that a firewall rule can cut off only them. */
const SERVER = "10.77.0.9";
/** CIFS reads the two commas in the mount options as one. */
const [PASSWORD, PASSWORD_OPTION] = ["tea,kettle7", "tea,,kettle7"];

const START_SERVERS = `ip address replace ${SERVER}/32 dev lo
echo '${SERVER} nas' >>/etc/hosts
mkdir -p /export/files/part /export/empty /export/smb
echo old >/export/files/part/old; chown -R 1000:1000 /export/files; chmod 750 /export/files/part
echo '/export *(rw,no_root_squash,no_subtree_check)' >/etc/exports; exportfs -ra
id anna || useradd anna; chown anna /export/smb
printf '%s\\n' '${PASSWORD}' '${PASSWORD}' | smbpasswd -sa anna
printf '[My Files]\\npath = /export/smb\\nread only = no\\n' >/etc/samba/smb.conf; systemctl restart smbd`;

const service = (rest: string) => `{image: "busybox:1", command: sleep 1d, stop_grace_period: 0s, ${rest}}`;

const FILES = `
services:
  app: ${service(`user: "1000", volumes: ["four:/four", "smb:/smb", "three:/three:ro"]`)}
volumes:
  four: {driver_opts: {type: nfs4, o: "addr=nas,rw,noatime", device: ":/export/files"}}
  three: {driver_opts: {type: nfs, o: "addr=${SERVER},nolock,soft", device: ":/export/files/part"}}
  smb: {driver_opts: {type: cifs, o: "username=anna,password=${PASSWORD_OPTION},uid=1000", device: "//nas/My Files"}}`;

const SEEDED = `
services:
  app: ${service(`volumes: ["site:/www"]`)}
volumes:
  site: {driver_opts: {type: nfs, o: "addr=${SERVER},vers=4.1", device: ":/export/empty"}}`;

const PLAIN = `services: {app: ${service("")}}`;

/** Writes a project's Compose file, and runs `up` in its directory. Returns all output. */
function up(machine: Machine, name: string, compose: string): Promise<string> {
  return machine.run(`mkdir -p /srv/${name}; cd /srv/${name}; cat >compose.yaml <<'END'\n${compose}\nEND
    hypercore up --detach --yes 2>&1`);
}

Deno.test("services use shares of a real NFS server and of Samba", async (t) => {
  await using registry = await startRegistry();
  await registry.push(busyboxImage(), "library/busybox:1");
  await using machine = new Machine("bookworm", { lan: "shares" });
  machine.env.VM_EXTRA = PACKAGES;
  await machine.onHost(`${ROOT}/tools/setup.sh`, ["machine"]);
  await machine.onHost(`${ROOT}/tools/build.sh`, [`${ROOT}/hypercore`]);
  await machine.create(["busybox-static"]);
  await registry.serveOn(machine, REGISTRY);
  await useRegistry(machine);
  await machine.put(["hypercore"], { from: ROOT, to: "/root" });
  await machine.run(`${START_SERVERS}\n./hypercore install`);
  const inApp = (script: string) => machine.run(`hypercore exec files/app sh -ec '${script}'`);

  await step(t, "an unchanged file reads and writes with the owners that Docker would use", async () => {
    const plan = await up(machine, "files", FILES);
    assert.match(plan, /runs without a user namespace/);
    assert.match(plan, /backups and mirrors leave out/);
    assert.doesNotMatch(plan, /kettle/);
    assert.equal(
      await inApp("echo a >/four/new; echo b >/smb/new; ! touch /three/new; cat /three/old"),
      "old",
    );
    assert.equal(await machine.run("stat -c %u /export/files/new; cat /export/smb/new"), "1000\nb");
    assert.equal(await machine.run("grep -c -E ' (nfs4?|cifs) ' /proc/mounts || true"), "0");
  });

  await step(t, "cp reads a share only while the service runs", async () => {
    const copy = "hypercore cp files/app:/four /root/four && cat /root/four/new";
    assert.equal(await machine.run(`${copy} | tail -n 1`), "a");
    await machine.run("cd /srv/files; hypercore stop app");
    await assert.rejects(machine.run(copy), /is on a network share/);
    await machine.run("cd /srv/files; hypercore start app");
  });

  await step(t, "the password is in no output, log or file of the node", async () => {
    const shown = await machine.run(
      `hypercore inspect --json files/app; hypercore exec files/app cat /proc/mounts
      journalctl -u hypercore; grep -rlsD skip kettle /var/lib/hypercore /run/hypercore --exclude-dir=rootfs || true`,
    );
    assert.doesNotMatch(shown, /kettle|^\/(var\/lib|run)\/hypercore\S*$/m);
  });

  await step(t, "a wrong password fails with advice, and the service keeps its share", async () => {
    await assert.rejects(
      up(machine, "files", FILES.replace(PASSWORD_OPTION, "wrong")),
      /Cannot mount share "cifs:\/\/nas\/My%20Files": Permission denied; check the user name and password/,
    );
    assert.equal(
      await machine.until("the old version runs", () => inApp("cat /smb/new").catch(() => undefined)),
      "b",
    );
  });

  await step(t, "an empty share gets the image's files, and a purge leaves them", async () => {
    await up(machine, "seeded", SEEDED);
    const seeded = await machine.run("ls /export/empty");
    assert.equal(seeded, "index.html");
    await machine.run("cd /srv/seeded; hypercore down -v --yes; hypercore remove seeded --purge --yes");
    assert.equal(await machine.run("ls /export/empty"), seeded);
  });

  await step(t, "a silent server blocks nothing else, and the service waits for its shares", async () => {
    await machine.run(`nft 'add table inet cut; add chain inet cut in { type filter hook input priority 0; }'
      nft add rule inet cut in ip daddr ${SERVER} drop`);
    await assert.rejects(machine.run("hypercore cp files/app:/four/new /root/new"), /does not respond/);
    await machine.run("systemctl restart hypercore");
    await up(machine, "plain", PLAIN);
    assert.match(await machine.run("hypercore check 2>&1 || true"), /^(OK|WARNING|CRITICAL)/);
    await machine.run("hypercore restart --grace 0 files/app >/dev/null 2>&1 </dev/null &");
    await machine.until("the mount has timed out", async () => {
      const state = await machine.run("hypercore ps --all --json; journalctl -u hypercore");
      return /the server has not responded within/.test(state) || undefined;
    });
    await machine.run("hypercore restart --grace 0 plain/app; nft delete table inet cut");
    assert.equal(
      await machine.until("the service runs", () => inApp("cat /four/new").catch(() => undefined)),
      "a",
    );
  });
});
