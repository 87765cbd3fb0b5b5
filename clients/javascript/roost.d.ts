/// <reference lib="esnext.disposable" />

/** An instance of a service. As text it is its address, `host:port`. */
export interface Provider {
  readonly id: string;
  readonly host: string;
  readonly port: number;
  readonly weight: number;
  readonly status: string;
  readonly metadata: Readonly<Record<string, string>>;
  readonly group?: string;
  /** Another number means another process at this address. */
  readonly incarnation: number;
  toString(): string;
}

/** What a provider says of itself. */
export interface Options {
  port: number;
  /** Default: the address from which the registry sees this program, or the program's own if a proxy is evident. */
  host?: string;
  id?: string;
  weight?: number;
  status?: string;
  metadata?: Record<string, string>;
  group?: string;
  namespace?: string;
  /** How many ms the provider stays listed after its last sign of life; default 15000. */
  ttl?: number;
  /** How many ms to wait until it is registered. Default: after 5000 the program goes on, and is registered later. */
  timeout?: number;
}

/** The registry refused a request. */
export class RoostError extends Error {
  readonly code: string;
  readonly status: number;
  /** Whether the same request may succeed later. */
  readonly isTemporary: boolean;
  /** How long the registry asks the client to wait, in ms. */
  readonly retryAfter: number;
  /** The index of the operation that made a multi fail. */
  readonly multiIndex?: number;
}

/** The znode, or the parent of a new one, does not exist. */
export class NoNode extends RoostError {
  readonly code: "no_node";
}

/** The znode already exists. */
export class NodeExists extends RoostError {
  readonly code: "node_exists";
}

/** The znode does not have the expected version. */
export class BadVersion extends RoostError {
  readonly code: "bad_version";
}

/** The znode has children. */
export class NotEmpty extends RoostError {
  readonly code: "not_empty";
}

/** The session has ended, or this process can no longer be sure that it has not. */
export class SessionExpired extends RoostError {
  readonly code: "session_expired";
}

/** The lock was released, or this process can no longer be sure that it holds it. */
export class LockLost extends RoostError {
  readonly code: "lock_lost";
  /** Whether the write that threw this error may have been applied while the lock was still held. */
  readonly outcomeUnknown: boolean;
}

/** No node gave a definite response in time. A write may have been applied, or may still be. */
export class Unavailable extends RoostError {
  readonly code: "unreachable";
}

/** A registered provider. It does not keep the process alive. */
export class Registration {
  private constructor();
  /** Undefined until the registry has answered. */
  readonly id: string;
  /**
   * Why the provider is not registered although it was not closed. If the registry refuses it, the client goes on trying, and
   * this is undefined again when it has succeeded.
   */
  readonly ended?: RoostError;
  /** Changes a running registration. What is not given stays. Throws `RoostError` if the registry refuses. */
  update(changes: { weight?: number; status?: string; metadata?: Record<string, string> }): Promise<void>;
  /**
   * Deregisters without a failed call: waits until the consumers know, at most `timeout` ms (5000), and then `grace` ms
   * (1000) for calls that are on their way. Afterwards the server can close its port.
   */
  drain(options?: { timeout?: number; grace?: number }): Promise<void>;
  /** Deregisters at once. If no node answers, the registration ends after its ttl. */
  close(): Promise<void>;
  /** For `await using`: the same as `close`. */
  [Symbol.asyncDispose](): Promise<void>;
}

/** A service that is followed in the background. */
export class Service {
  private constructor();
  readonly name: string;
  /**
   * Whether no node currently confirms the list, because the connection is down or the node has lost its quorum. The last list
   * stays in use meanwhile. Also true until the first list has arrived.
   */
  readonly stale: boolean;
  /** Returns the providers that accept traffic. Waits only for the first list, at most so many ms (default 10000). */
  providers(timeout?: number): Promise<readonly Provider[]>;
  /** Yields the providers now, and again whenever they have changed, until `close`. A slow loop skips to the latest list. */
  changes(): AsyncIterableIterator<readonly Provider[]>;
  /**
   * Returns one provider, chosen at random by weight. Avoids providers that were reported as failed. Throws `RoostError` with the
   * code `no_provider` if there is none.
   */
  pick(timeout?: number): Promise<Provider>;
  /**
   * Calls a provider, and if `call` fails or takes longer than `timeout` ms (10000), another one; `attempts` (3) in all.
   * `signal` is aborted when the time is over. Use one attempt for calls that must not be repeated.
   */
  request<T>(
    call: (provider: Provider, signal: AbortSignal) => Promise<T>,
    options?: { attempts?: number; timeout?: number },
  ): Promise<T>;
  /** Reports that a call failed because of the provider. After three in a row it is avoided until it accepts connections. */
  failed(provider: Provider): void;
  /** Reports that a provider has answered. */
  succeeded(provider: Provider): void;
  /** Stops following the service. The next use follows it again. */
  close(): void;
}

/** The options of `lock`. */
export interface LockOptions {
  /** What observers see while the lock is held. Default: empty. */
  value?: string | Uint8Array;
  /** How many ms the lock outlasts a holder that has crashed or is cut off. Default: 15000. */
  ttl?: number;
  /** How many ms to wait for the lock. 0 gives up at once. Default: no limit. */
  timeout?: number;
  /** Cancels the wait. It has no effect once the lock is held. */
  signal?: AbortSignal;
}

/**
 * A lock that this process has acquired. It keeps the process alive until it is released or lost.
 *
 * Its operations on znodes throw `LockLost` unless the lock is held, and the cluster applies their writes only while it is.
 */
export class Lock {
  private constructor();
  readonly path: string;
  /** The fencing token. Every later holder of the lock has a higher one. */
  readonly token: number;
  /** Whether this process can still be sure that it holds the lock. It comes from the local monotonic clock. */
  readonly held: boolean;
  /** Aborted when the lock is no longer held. That happens before it can pass on, even if no node responds. */
  readonly signal: AbortSignal;
  /** Releases the lock. If no node responds in time, that continues in the background. */
  release(): Promise<void>;
  /** For `await using`: the same as `release`. */
  [Symbol.asyncDispose](): Promise<void>;
}
export interface Lock extends Tree {}

/** Text, or bytes if the value is not valid UTF-8. Null if the key or znode does not exist, or the lock is free. */
export type Value = string | Uint8Array | null;

/** A value that is kept up to date in the background, from its first use until `close` or the end of its last loop. */
export class FollowedValue {
  private constructor();
  /** Whether no node currently confirms the value. The last one stays available meanwhile. */
  readonly stale: boolean;
  /** Returns the latest value. Waits only for the first one, for at most `timeout` ms (10000). */
  get(timeout?: number): Promise<Value>;
  /** Yields the current value, and then each different one. A slow loop skips to the latest value. */
  [Symbol.asyncIterator](): AsyncIterator<Value>;
  /** Stops following the value, and ends all loops over it. */
  close(): void;
  /** For `using`: the same as `close`. */
  [Symbol.dispose](): void;
}

/** The metadata of a znode, with the field names of the HTTP API. */
export interface Stat {
  readonly czxid: number;
  readonly mzxid: number;
  readonly pzxid: number;
  readonly ctime_ms: number;
  readonly mtime_ms: number;
  readonly version: number;
  readonly cversion: number;
  readonly aversion: number;
  readonly ephemeral_owner: string | null;
  readonly data_length: number;
  readonly num_children: number;
}

/** A znode at one moment. */
export interface Znode {
  readonly path: string;
  /** The last segment of the path. */
  readonly name: string;
  readonly data: Uint8Array;
  /** The data as UTF-8, with replacement characters for invalid bytes. */
  readonly text: string;
  readonly version: number;
  readonly stat: Stat;
}

/** The options of every operation on znodes. */
export interface CallOptions {
  /** Cancels the call, which throws the signal's reason. A write that was already sent may still be applied. */
  signal?: AbortSignal;
}

/** The options of `create`. */
export interface CreateOptions extends CallOptions {
  /** Deletes the znode when its session ends. Only a `Session` can create such a znode. */
  ephemeral?: boolean;
  /** Appends a sequence number to the name. */
  sequential?: boolean;
  /** Creates the missing parents too. */
  parents?: boolean;
}

/** One operation of a multi. */
export type Op =
  | { op: "create"; path: string; data?: string | Uint8Array; ephemeral?: boolean; sequential?: boolean }
  | { op: "set"; path: string; data: string | Uint8Array; version?: number }
  | { op: "delete" | "check"; path: string; version?: number };

/** The znode of an operation, and its new version if it was created or set. */
export interface OpResult {
  readonly path: string;
  readonly version?: number;
}

/** The operations on znodes. Reads are linearizable, and a write is applied once however often it is retried. */
export interface Tree {
  /** Creates a znode, and returns its path with any sequence number. Throws `NodeExists` or `NoNode`. */
  create(path: string, data?: string | Uint8Array, options?: CreateOptions): Promise<string>;
  /** Reads a znode. Throws `NoNode`. */
  get(path: string, options?: CallOptions): Promise<Znode>;
  /** Reads a znode, or returns null if there is none. */
  exists(path: string, options?: CallOptions): Promise<Znode | null>;
  /** Replaces a znode's data, and returns its new version. Throws `NoNode` or `BadVersion`. */
  set(path: string, data: string | Uint8Array, options?: CallOptions & { version?: number }): Promise<number>;
  /** Deletes a znode, and with `recursive`, its descendants first. Throws `NoNode`, `BadVersion` or `NotEmpty`. */
  delete(path: string, options?: CallOptions & { version?: number; recursive?: boolean }): Promise<void>;
  /** Returns the sorted names of a znode's children. Throws `NoNode`. */
  children(path: string, options?: CallOptions): Promise<string[]>;
  /** Applies all operations or none. An error's `multiIndex` says which one has failed. */
  multi(ops: readonly Op[], options?: CallOptions): Promise<OpResult[]>;
}

/** A session that renews itself. It keeps the process alive until it is closed or lost, and never comes back. */
export class Session {
  private constructor();
  /** The session's ID, as in the `ephemeral_owner` of its znodes. */
  readonly id: string;
  /** Whether this process can still be sure that the session exists. It comes from the local monotonic clock. */
  readonly alive: boolean;
  /** Aborted when the session is no longer alive. That happens before it can expire, even if no node responds. */
  readonly signal: AbortSignal;
  /** Resolves when the session is no longer alive. */
  waitLost(): Promise<void>;
  /** Closes the session, which deletes its ephemeral znodes. If no node responds in time, that continues in the background. */
  close(): Promise<void>;
  /** For `await using`: the same as `close`. */
  [Symbol.asyncDispose](): Promise<void>;
}
export interface Session extends Tree {}

/** A change of one child. After a deletion, `znode` is the child's last state. */
export interface ChildChange {
  readonly kind: "created" | "changed" | "deleted";
  readonly znode: Znode;
  /** Whether the change is the difference between two states, so that steps in between may be missing. */
  readonly fromSnapshot: boolean;
}

/** The children of a znode, which are kept up to date in the background like a `FollowedValue`. */
export class FollowedChildren {
  protected constructor();
  /** Whether no node currently confirms the children. The last ones stay available meanwhile. */
  readonly stale: boolean;
  /** Returns the latest children by name. Waits only for the first state, for at most `timeout` ms (10000). */
  get(timeout?: number): Promise<Map<string, Znode>>;
  /** Yields the result of `get` now, and again whenever it has changed. A slow loop skips to the latest state. */
  changes(): AsyncIterableIterator<Map<string, Znode>>;
  /** Yields each current child as `created`, and then each change once and in order. */
  [Symbol.asyncIterator](): AsyncIterator<ChildChange>;
  /** Stops following the children, and ends all loops over them. */
  close(): void;
  /** For `using`: the same as `close`. */
  [Symbol.dispose](): void;
}

/** Like `FollowedChildren`, for a znode and all its descendants. The keys of a state are their paths. */
export class FollowedTree extends FollowedChildren {}

/** The options of everything that can be followed, except for a lock's holder. */
export interface FollowOptions {
  /** If no node has a quorum, starts from the newest state that a node has, instead of waiting. Default: false. */
  allowStale?: boolean;
}

/** The options of a client. The environment variables provide the defaults only if `endpoints` is omitted. */
export interface ClientOptions {
  /** The addresses of the nodes, as an array or separated by commas. */
  endpoints?: string | readonly string[];
  /** The credentials, as `name:password` or a token. */
  auth?: string;
  /** A file that contains the credentials. */
  authFile?: string;
  /** The file with the CA certificate, for TLS. */
  ca?: string;
  /** The file with the client's certificate, for mutual TLS. */
  cert?: string;
  /** The file with its private key. Default: the certificate's file. */
  key?: string;
  /** How many ms an operation on znodes may take, including its retries. Default: 15000. */
  timeout?: number;
}

/** A client of one cluster. It connects when it is used, and does not keep the process alive. */
export class Client {
  constructor(options?: ClientOptions);
  /** Opens a session. Its ephemeral znodes outlast a process that has crashed by `ttl` ms (15000). `signal` cancels the opening. */
  session(options?: { ttl?: number; signal?: AbortSignal }): Promise<Session>;
  /** Ends the client's calls, subscriptions, sessions, locks and registrations. Later calls throw the code `closed`. */
  close(): Promise<void>;
  /** For `await using`: the same as `close`. */
  [Symbol.asyncDispose](): Promise<void>;

  // The functions of this module, in the client's cluster.
  follow: typeof follow;
  followChildren: typeof followChildren;
  followHolder: typeof followHolder;
  followTree: typeof followTree;
  lock: typeof lock;
  register: typeof register;
  service: typeof service;
}
export interface Client extends Tree {}

/** Follows the children of the znode at `path`, with their data. A znode that does not exist has no children. */
export function followChildren(path: string, options?: FollowOptions): FollowedChildren;

/** Follows the znode at `path` and all its descendants, with their data. */
export function followTree(path: string, options?: FollowOptions): FollowedTree;

/**
 * Waits for the lock at `path`. Clients get it in the order of their requests. Throws `RoostError` with the code `timeout` if
 * the timeout passes first, or with another code if the cluster rejects the request or cannot be reached at the start.
 */
export function lock(path: string, options?: LockOptions): Promise<Lock>;

/** Follows a key in a store, which is `consul` by default. Without a store, a path such as `/config/db` names a znode. */
export function follow(
  name: string,
  options?: FollowOptions & { store?: "consul" | "etcd" | "nacos"; namespace?: string },
): FollowedValue;

/** Follows the value of whoever holds the lock at `path`, such as the address of an elected leader. */
export function followHolder(path: string): FollowedValue;

/** Registers a provider. Resolves when that is done, or if no registry answers, after `timeout`. */
export function register(name: string, options: Options): Promise<Registration>;

/**
 * Returns a service; the same one for the same arguments. With a group, only its providers count.
 *
 * If no node has a quorum, the first list is the newest one that a node has. `allowStale: false` waits for a quorum instead.
 */
export function service(name: string, place?: { namespace?: string; group?: string; allowStale?: boolean }): Service;
