// Processes of this machine that hold one registration together, such as the workers of a web server.

import { createHash, randomUUID } from "node:crypto";
import { linkSync, lstatSync, mkdirSync, readFileSync, readdirSync, readlinkSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { threadId } from "node:worker_threads";

import { log } from "./stream.js";

// A container with a read-only file system usually still has this folder.
const SHARED_MEMORY = "/dev/shm";

/**
 * The processes and threads with the same address. They share a secret key, by which the registry knows that they are one provider. Each
 * has a file with its process id in its name. A killed process leaves its file. If all were killed, their key continues their registration.
 */
export class Holders {
  isLast = true;
  /** Identifies this run of the provider. Unlike the key, it changes when all holders were killed, which ends a drain. */
  runId = randomUUID();

  constructor(place) {
    this.place = place;
  }

  /** Returns the key of the present holders, or a new one. */
  join() {
    const key = randomUUID();
    // On Windows, each process holds its own registration.
    if (!process.getuid) return key;

    const problems = [];
    for (const parent of [tmpdir(), SHARED_MEMORY]) {
      try {
        return this.joinIn(parent, key);
      } catch (error) {
        problems.push(error.message);
      }
    }

    const remedy = "If this server has several workers, set TMPDIR to a writable folder";
    log(`cannot share the registration with other processes (${problems.join("; ")}). ${remedy}`);
    return key;
  }

  joinIn(parent, key) {
    this.directory = join(privateDirectory(parent), nameOf(this.place));
    mkdirSync(this.directory, { recursive: true, mode: 0o700 });

    // Workers that start simultaneously compute the same generation, because the old files are removed last.
    const names = namesIn(this.directory).filter(name => name !== "key");
    const killed = names.filter(name => !isRunning(name));
    const running = names.find(name => !killed.includes(name));
    const generation = running ? generationOf(running) : Math.max(0, ...killed.map(generationOf)) + 1;

    const own = join(this.directory, `${process.pid}-${statusOf(process.pid).start}-${threadId}-${generation}`);
    writeFileSync(own, key, { mode: 0o600 });
    for (const name of killed) rmSync(join(this.directory, name), { force: true });

    const common = join(this.directory, "key");
    try {
      linkSync(own, common);
    } catch {
      // Another one was first.
    }
    const found = readFileSync(common, "utf8");
    this.own = own;
    this.runId = createHash("sha256").update(`${found} ${generation}`).digest("hex").slice(0, 16);
    return found;
  }

  /** Returns whether this was the last holder. */
  leave() {
    if (this.own) {
      rmSync(this.own, { force: true });
      this.own = undefined;
      this.isLast = !namesIn(this.directory).some(isRunning);
      if (this.isLast) rmSync(this.directory, { recursive: true, force: true });
    }
    return this.isLast;
  }
}

function privateDirectory(parent) {
  const directory = join(parent, `roost-${process.getuid()}`);
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  const { uid, mode } = lstatSync(directory);
  if (uid !== process.getuid() || (mode & 0o170077) !== 0o040000) throw new Error(`${directory} is not private`);
  return directory;
}

/** Returns a name for an address. Containers may share the directory, but have addresses and process ids of their own. */
function nameOf(place) {
  const spaces = ["net", "pid"].map(space => attempt(() => readlinkSync(`/proc/self/ns/${space}`)));
  const name = JSON.stringify([place, ...spaces]);
  return createHash("sha256").update(name).digest("hex").slice(0, 32);
}

/** Returns the state of a process and when it started, if the system reports them. Another process may get its id later. */
function statusOf(pid) {
  // The name of the program, in parentheses, may contain anything.
  const fields = attempt(() => readFileSync(`/proc/${pid}/stat`, "utf8").split(/.*\) /s)[1].split(" ")) ?? [];
  return { state: fields[0], start: fields[19] ?? "" };
}

function namesIn(directory) {
  return attempt(() => readdirSync(directory)) ?? [];
}

/** Returns the number in a holder's file name that counts how often the provider has started with the current key. */
function generationOf(name) {
  return Number(name.split("-")[3]) || 0;
}

function isRunning(name) {
  const [pid, start] = name.split("-");
  if (name === "key" || attempt(() => process.kill(Number(pid), 0)) !== true) return false;

  // A killed process remains as a zombie until it is reaped, which may never happen in a container.
  const status = statusOf(pid);
  return status.start === start && status.state !== "Z";
}

function attempt(call) {
  try {
    return call();
  } catch {
    return undefined;
  }
}
