import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { publishedText } from "../../agent/spec/ports.ts";
import { PublishedPortSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { formatHostPort, isLoopback } from "../../runtime/lib/hosts.ts";
import { parseBackupPolicy } from "./backup.ts";
import { parseSecurityOpt, parseUlimit } from "./container_options.ts";
import { parsePointInTime } from "./duration.ts";
import { isHostName } from "../../runtime/lib/hosts.ts";
import { parseAdvertiseAddress, parseHostPort } from "./host_port.ts";
import {
  MAX_PORTS,
  parseBytes,
  parseEnvEntry,
  parseImageRef,
  parseMemoryMib,
  parseMilliCpus,
  parsePorts,
  parsePublished,
  parseStopTimeout,
  parseSubnet,
  parseWorkloadId,
} from "./values.ts";

Deno.test("host:port accepts names, IPv4, bracketed IPv6 and a port alone", () => {
  for (
    const [text, host, port] of [
      ["127.0.0.1:8000", "127.0.0.1", 8000],
      ["[::1]:1", "::1", 1],
      [":7946", "0.0.0.0", 7946],
      ["node-1.example:65535", "node-1.example", 65535],
    ] as const
  ) {
    assert.deepEqual(parseHostPort(text), { host, port });
    assert.deepEqual(parseHostPort(formatHostPort({ host, port })), { host, port });
  }
});

Deno.test("an invalid host:port is refused with the reason", () => {
  for (
    const text of [
      "",
      "8000",
      "a:0",
      "a:65536",
      "a:-1",
      "a:1e3",
      "::1:80",
      "[::g]:80",
      "[]:80",
      "a b:80",
      "256.1.1.1:80",
      "-a:80",
      "a:80:90",
    ]
  ) {
    assert.throws(() => parseHostPort(text), /is not/, text);
  }
});

Deno.test("loopback is 127/8, ::1 and localhost", () => {
  for (const host of ["127.0.0.1", "127.9.9.9", "::1", "localhost"]) assert.equal(isLoopback(host), true);
  for (const host of ["0.0.0.0", "::", "10.0.0.1", "127.example", "localhost.example"]) {
    assert.equal(isLoopback(host), false);
  }
  assert.equal(isHostName("1.2.3"), false);
});

Deno.test("ports are pairs without duplicates", () => {
  const target = (containerPort: number, isHttp2 = false) => ({ containerPort, isHttp2 });
  assert.deepEqual([...parsePorts("443:8080,80")], [[443, target(8080)], [80, target(80)]]);
  assert.deepEqual(
    [...parsePorts("81:1/h2c,82/h2c", new Map([[80, target(2)]]))],
    [[80, target(2)], [81, target(1, true)], [82, target(82, true)]],
  );
  assert.throws(() => parsePorts("443:8080,443:80"), /443 is listed twice/);
  for (
    const text of [
      "",
      "0:1",
      "1:0",
      "65536:1",
      "1:2:3",
      "a:1",
      "1:",
      ":1",
      "1:1,",
      "1:1/h2",
      "1:1/h2c/h2c",
      "/h2c",
    ]
  ) {
    assert.throws(() => parsePorts(text), Error, text);
  }
});

Deno.test("ports are bounded", () => {
  const many = (count: number) => Array.from({ length: count }, (_, index) => index + 1).join(",");
  assert.equal(parsePorts(many(MAX_PORTS)).size, MAX_PORTS);
  assert.throws(() => parsePorts(many(MAX_PORTS + 1)), /more than 64 ports/);
});

Deno.test("CPU and memory accept units within their bounds", () => {
  assert.equal(parseMilliCpus("0.5"), 500);
  assert.equal(parseMilliCpus("4"), 4000);
  for (const text of ["0", "-1", "0.0001", "5000", "1e2", "", "NaN"]) {
    assert.throws(() => parseMilliCpus(text), /CPU count/, text);
  }
  assert.equal(parseMemoryMib("512"), 512);
  assert.equal(parseMemoryMib("2g"), 2048);
  assert.equal(parseMemoryMib("1.5GiB"), 1536);
  assert.equal(parseMemoryMib("512m"), 512);
  for (const text of ["0", "-1", "1.5", "9999999999", "1x", "", "100t"]) {
    assert.throws(() => parseMemoryMib(text), /memory size/, text);
  }
  assert.equal(parseBytes("16m"), 16_777_216);
  assert.throws(() => parseBytes("0"), /size in bytes/);
});

Deno.test("security options and limits are parsed as in Docker", () => {
  assert.deepEqual(parseSecurityOpt("no-new-privileges"), { kind: "no-new-privileges", value: true });
  assert.deepEqual(parseSecurityOpt("no-new-privileges:false"), { kind: "no-new-privileges", value: false });
  assert.deepEqual(parseSecurityOpt("seccomp=a.json"), { kind: "seccomp", value: "a.json" });
  for (const text of ["label=disable", "apparmor", "no-new-privileges=maybe"]) {
    assert.throws(() => parseSecurityOpt(text), /is not one of/);
  }
  assert.deepEqual(parseUlimit("core=0"), { name: "core", soft: 0n, hard: 0n });
  assert.deepEqual(parseUlimit("memlock=1:unlimited"), { name: "memlock", soft: 1n, hard: -1n });
  assert.throws(() => parseUlimit("nofile"), /is not NAME=SOFT/);
  assert.deepEqual(["30", "1m", "0"].map(parseStopTimeout), [30_000, 60_000, 0]);
});

Deno.test("an environment entry is KEY=value or KEY", () => {
  assert.equal(parseEnvEntry("A"), "A");
  assert.equal(parseEnvEntry("A=b=c"), "A=b=c");
  assert.equal(parseEnvEntry("A="), "A=");
  assert.equal(parseEnvEntry("A B=c"), "A B=c");
  for (const text of ["", "=b", "A =c", "A B", "A=\0"]) {
    assert.throws(() => parseEnvEntry(text), Error, JSON.stringify(text));
  }
});

Deno.test("ids with paths, flags or control characters are refused", () => {
  assert.equal(parseWorkloadId("a1b2-web.1"), "a1b2-web.1");
  for (const text of ["shop/web", "shop/web.2", "shop/Web_1"]) assert.equal(parseWorkloadId(text), text);
  for (
    const text of [
      "",
      "../../etc/shadow",
      "-rf",
      "a/",
      "/a",
      "a/b/c",
      "a/../b",
      "a/..",
      "a\nb",
      "a..b",
      "a".repeat(129),
      "é",
    ]
  ) {
    assert.throws(() => parseWorkloadId(text), /is not a workload/, JSON.stringify(text));
  }
});

Deno.test("a subnet has a prefix of /8 to /29 and no host bits", () => {
  assert.equal(parseSubnet("192.168.127.0/24"), "192.168.127.0/24");
  for (
    const text of ["192.168.127.1/24", "192.168.127.0", "10.0.0.0/30", "::/64", "1.2.3.0/24/1", "300.0.0.0/8"]
  ) {
    assert.throws(() => parseSubnet(text), Error, text);
  }
});

Deno.test("image references with spaces, flags or control characters are refused", () => {
  assert.equal(parseImageRef("registry.example:5000/a/b@sha256:00"), "registry.example:5000/a/b@sha256:00");
  for (const text of ["", " ", "a b", "-x", "a\x1b[0m", "a".repeat(513)]) {
    assert.throws(() => parseImageRef(text));
  }
});

Deno.test("a date means its local midnight, as a time without a zone does", () => {
  assert.equal(parsePointInTime("2026-12-01"), new Date(2026, 11, 1).getTime());
  assert.equal(parsePointInTime("2026-12-01T00:00"), new Date(2026, 11, 1).getTime());
  assert.throws(() => parsePointInTime("2026-12-01 10:00"), /is neither a time/);
});

Deno.test("a failed node's workloads are restored before the cluster forgets them", () => {
  assert.throws(
    () => parseBackupPolicy("every=1d,restore-after=10m"),
    /restore-after is not supported.* --copies 2/,
  );
});

Deno.test("--publish takes addresses, ranges and protocols as they are listed", () => {
  const listed = (text: string) => publishedText(create(PublishedPortSchema, parsePublished(text)));
  for (const text of ["127.0.0.1:1:2/tcp", "[::1]:1-9:11-19/udp", "25:25/proxy"]) {
    assert.equal(listed(text), text);
  }
  assert.equal(listed("53"), "53:53/tcp");
  for (const text of ["1:2:3", "1-2:3", "2-1", "1/sctp", ":1"]) {
    assert.throws(() => parsePublished(text), text);
  }
});

Deno.test("an address to advertise is an IP address, with or without a port", () => {
  assert.deepEqual(
    ["203.0.113.7", "203.0.113.7:1", "2001:DB8:0::7", "[::7]", "[::7]:1"].map(parseAdvertiseAddress),
    [
      { host: "203.0.113.7" },
      { host: "203.0.113.7", port: 1 },
      { host: "2001:db8::7" },
      { host: "::7" },
      { host: "::7", port: 1 },
    ],
  );
  const nobody = ["0.0.0.0", "::", "224.0.0.1", "ff02::1", "255.255.255.255"];
  for (const text of ["", "n1", "n1:7946", ":7946", ...nobody, "fe80::1", "fe80::1%eth0", "10.0.0.1;id"]) {
    assert.throws(() => parseAdvertiseAddress(text), Error, text);
  }
});

Deno.test("sizes may have the units of Kubernetes", () => {
  assert.deepEqual(["512Ki", "512Mi", "1.5 Gi"].map(parseBytes), [2 ** 19, 2 ** 29, 1.5 * 2 ** 30]);
  assert.deepEqual(["512Mi", "2gi", "2 GiB"].map(parseMemoryMib), [512, 2048, 2048]);
  assert.throws(() => parseBytes("512i"), /is not a size/);
});
