/** Files with everything that a careless copy loses. */
import { execFile } from "node:child_process";
import { promisify } from "node:util";

/** Its arguments are the folder, and the number that is added to all ids. The ACL lets user 1234 read. */
const WRITE = `
import os, struct, sys
dir, shift = sys.argv[1], int(sys.argv[2])
os.mkdir(dir); os.chdir(dir)
with open("sparse", "wb") as file: file.seek(64 << 20); file.write(b"end")
with open("owned", "w") as file: file.write("text")
os.link("owned", "hard"); os.symlink("/nowhere", "soft"); os.mkfifo("pipe")
for name in [".", "sparse", "soft", "pipe"]: os.lchown(name, shift, shift)
os.chown("owned", shift + 999, shift + 70); os.chmod("owned", 0o2640)
os.setxattr("owned", "user.note", b"kept")
entries = [(1, 6, -1), (2, 4, shift + 1234), (4, 4, -1), (16, 4, -1), (32, 0, -1)]
os.setxattr("owned", "system.posix_acl_access", struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *each) for each in entries))
`;

const DESCRIBE = `
import os, sys
os.chdir(sys.argv[1])
for name in [".", *sorted(os.listdir())]:
    stat = os.lstat(name)
    attributes = sorted((key, os.getxattr(name, key, follow_symlinks=False)) for key in os.listxattr(name, follow_symlinks=False))
    print(name, oct(stat.st_mode), stat.st_uid, stat.st_gid, stat.st_nlink, stat.st_blocks < 1024, attributes)
`;

/** Creates a folder with such files. `shift` is added to the ids of users and groups. */
export async function writeOddFiles(dir: string, { shift = 0 } = {}): Promise<void> {
  await promisify(execFile)("python3", ["-c", WRITE, dir, String(shift)]);
}

/** Returns a text that is equal for two folders if one is a complete copy of what {@linkcode writeOddFiles} has written to the other. */
export async function describeFiles(dir: string): Promise<string> {
  return (await promisify(execFile)("python3", ["-c", DESCRIBE, dir])).stdout;
}
