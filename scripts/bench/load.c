/*
 * A load generator that costs little itself: one thread, bare sockets. BENCH_PROTOCOL is zookeeper, etcd, or http or http2 for roost's own
 * interface. BENCH_SERVERS names the servers; connections are spread over them. So all systems get the same requests.
 *
 *   load fill ZNODES                                     makes znodes of 256 B, a thousand below each parent; not by HTTP
 *   load mixed READ_PERCENT OUTSTANDING SECONDS [EACH]   reads and writes the first thousand, with EACH requests on a connection
 *   load watch SUBSCRIBERS SECONDS                       changes one of them for all subscribers, again and again; not by HTTP
 *
 * Prints the same JSON as `roost bench --json`. The loop is closed: an answer makes room for the next request.
 *
 * cc -O2 -o load load.c
 */
#define _GNU_SOURCE /* for memmem */
#include "wire.h"

#include <sys/epoll.h>

#define SIZE 256
#define CHILDREN 1000
#define WATCHED 1 /* znode 0 is the first parent */
#define SESSION_MS 40000
#define OPENED_AT_ONCE 100
#define EACH 8 /* requests that share a connection by default, except that HTTP/1.1 has one at a time */
#define FILL_OUTSTANDING 100
#define UNDERWAY_MAX 1024 /* on one connection */
#define ANSWERED UINT64_MAX
#define STATUS_200 0x88 /* in HPACK's static table */
#define CLOSE_SESSION (-11)
#define STEPS 6000000 /* of 10 µs: latencies up to a minute */

enum op { CREATE = 1, READ = 4, WRITE = 5, SUBSCRIBE };
struct connection {
    int fd;
    uint32_t asked;
    size_t received;
    uint64_t since_us[UNDERWAY_MAX]; /* when each request began; 0 if it is not measured */
    char in[1 << 16];
};

static struct connection *all;
static int count, poller;
static char payload[SIZE], out[UNDERWAY_MAX * 512], *out_end = out;
static long awaited, measured, refused, latencies[STEPS];
static uint64_t began_us, until_us;
static uint64_t changed_us; /* when what is watched was changed last; 0 before the first change */
static long filled, znodes;
static int read_percent;

static char *put_zookeeper_request(char *frame, uint32_t number, enum op op, const char *path, size_t length) {
    char *at = put(put(frame + 4, number, 4), op == SUBSCRIBE ? READ : op, 4);
    at = put_bytes(put(at, length, 4), path, length);
    if (op == READ || op == SUBSCRIBE) {
        at = put(at, op == SUBSCRIBE, 1);
    } else {
        at = put_bytes(put(at, SIZE, 4), payload, SIZE);
    }
    if (op == WRITE) at = put(at, UINT32_MAX, 4); /* any version */
    /* One entry: everything to everyone. Persistent. */
    if (op == CREATE) at = put_bytes(at, "\0\0\0\1\0\0\0\x1f\0\0\0\5world\0\0\0\6anyone\0\0\0\0", 31);
    put(frame, (uint64_t)(at - frame - 4), 4);
    return at;
}

static char *put_etcd_request(char *at, uint32_t number, enum op op, const char *path, size_t length) {
    char message[SIZE + 64], *end = message;
    const char *method = op == SUBSCRIBE ? "/etcdserverpb.Watch/Watch"
                         : op == READ    ? "/etcdserverpb.KV/Range"
                                         : "/etcdserverpb.KV/Put";
    if (op == SUBSCRIBE) end = put(put(end, 0x0a, 1), length + 2, 1);
    end = put_bytes(put(put(end, 0x0a, 1), length, 1), path, length);
    if (op == CREATE || op == WRITE) end = put_bytes(put_varint(put(end, 0x12, 1), SIZE), payload, SIZE);
    return put_call(at, 2 * number + 1, method, message, (size_t)(end - message), op == SUBSCRIBE ? 0 : END_STREAM);
}

static char *put_http_request(char *at, enum op op, const char *path) {
    if (op == READ) return at + sprintf(at, "GET /v1/znodes%s?raw=true HTTP/1.1\r\nHost: roost\r\n\r\n", path);

    at += sprintf(at, "PUT /v1/znodes%s HTTP/1.1\r\nHost: roost\r\nContent-Length: %d\r\n\r\n", path, SIZE);
    return put_bytes(at, payload, SIZE);
}

static char *put_http2_request(char *at, uint32_t number, enum op op, const char *path) {
    uint32_t stream = 2 * number + 1;
    char target[96], head[128];
    size_t length = (size_t)sprintf(target, "/v1/znodes%s%s", path, op == READ ? "?raw=true" : "");

    /* The method, http, the path and the authority. */
    char *end = op == READ ? put(head, 0x82, 1) : put_bytes(head, "\x02\x03PUT", 5);
    end = put_bytes(put(put_bytes(end, "\x86\x04", 2), length, 1), target, length);
    end = put_bytes(end, "\x01\x05roost", 7);

    at = put_frame_head(at, (size_t)(end - head), HEADERS, END_HEADERS | (op == READ ? END_STREAM : 0), stream);
    at = put_bytes(at, head, (size_t)(end - head));
    return op == READ ? at : put_bytes(put_frame_head(at, SIZE, DATA, END_STREAM, stream), payload, SIZE);
}

/* Puts a request into `out`. */
static void ask(struct connection *c, enum op op, long znode, uint64_t since_us) {
    char path[64];
    long parent = znode / (CHILDREN + 1), child = znode % (CHILDREN + 1);
    int length = child ? sprintf(path, "/load%ld/%ld", parent, child) : sprintf(path, "/load%ld", parent);
    c->since_us[c->asked % UNDERWAY_MAX] = since_us;
    if (is_http) {
        out_end = put_http_request(out_end, op, path);
    } else if (is_http2) {
        out_end = put_http2_request(out_end, c->asked, op, path);
    } else {
        out_end = (is_etcd ? put_etcd_request : put_zookeeper_request)(out_end, c->asked, op, path, (size_t)length);
    }
    c->asked++;
    awaited++;
}

static void flush_out(struct connection *c) {
    for (char *at = out; at < out_end;) {
        ssize_t part = write(c->fd, at, (size_t)(out_end - at));
        if (part <= 0) die("write");
        at += part;
    }
    out_end = out;
}

static void note(uint64_t since_us, int is_refused) {
    awaited--;
    refused += is_refused;
    if (!since_us) return;
    uint64_t step = (now_us() - since_us) / 10;
    latencies[step < STEPS ? step : STEPS - 1]++;
    measured++;
}

static void take_zookeeper_reply(struct connection *c, const char *frame) {
    uint32_t number = (uint32_t)take(frame + 4, 4);
    if (number != UINT32_MAX) return note(c->since_us[number % UNDERWAY_MAX], take(frame + 16, 4) != 0);
    /* An event: the subscriber reads the new data, and watches again. */
    awaited--;
    ask(c, SUBSCRIBE, WATCHED, changed_us);
}

static void take_etcd_frame(struct connection *c, const char *frame, size_t size) {
    uint64_t *since_us = &c->since_us[take(frame + 5, 4) / 2 % UNDERWAY_MAX];
    /* The head of a message may have a frame of its own. Only subscriptions have a second message: a change. */
    int is_message = frame[3] == DATA && size > 9 + 5;
    int is_refusal = frame[3] == HEADERS && frame[4] & END_STREAM && *since_us != ANSWERED;
    if (!is_message && !is_refusal) return;
    note(*since_us == ANSWERED ? changed_us : *since_us, is_refusal);
    *since_us = ANSWERED;
}

static void take_http2_frame(struct connection *c, const char *frame) {
    uint64_t *since_us = &c->since_us[take(frame + 5, 4) / 2 % UNDERWAY_MAX];
    int is_refusal = frame[3] == RST_STREAM || (frame[3] == HEADERS && take(frame + 9, 1) != STATUS_200);
    int is_last = (frame[3] == HEADERS || frame[3] == DATA) && frame[4] & END_STREAM;
    if ((!is_refusal && !is_last) || *since_us == ANSWERED) return;
    note(*since_us, is_refusal);
    *since_us = ANSWERED;
}

/* Takes the response to the connection's only request. Returns 0 if a part of it has yet to arrive, and otherwise 1. */
static long take_http_response(struct connection *c) {
    static const char LENGTH[] = "\r\ncontent-length:", OK[] = "HTTP/1.1 200";
    const char *blank_line = memmem(c->in, c->received, "\r\n\r\n", 4);
    if (!blank_line) return 0;

    size_t head = (size_t)(blank_line - c->in) + 4;
    const char *length = memmem(c->in, head, LENGTH, strlen(LENGTH));
    if (!length) die("a response has no content-length");
    if (c->received < head + strtoul(length + strlen(LENGTH), NULL, 10)) return 0;

    note(c->since_us[(c->asked - 1) % UNDERWAY_MAX], memcmp(c->in, OK, strlen(OK)) != 0);
    c->received = 0;
    return 1;
}

/* Takes what has arrived; returns the number of answers. */
static long hear(struct connection *c) {
    ssize_t part = read(c->fd, c->in + c->received, sizeof c->in - c->received);
    if (part <= 0) die("read: the server closed the connection");
    c->received += (size_t)part;
    if (is_http) return take_http_response(c);

    long before = awaited;
    size_t at = 0, head = is_etcd || is_http2 ? 9 : 4;
    while (c->received - at >= head) {
        size_t size = head + take(c->in + at, is_etcd || is_http2 ? 3 : 4);
        if (c->received - at < size) break;
        if (is_etcd) {
            take_etcd_frame(c, c->in + at, size);
        } else if (is_http2) {
            take_http2_frame(c, c->in + at);
        } else {
            take_zookeeper_reply(c, c->in + at);
        }
        at += size;
    }
    memmove(c->in, c->in + at, c->received -= at);
    return before - awaited;
}

/* Opens connections, with a session on each in ZooKeeper's protocol. */
static void open_all(int wanted) {
    char frame[64], password[16] = {0};
    int one = 1;
    all = calloc((size_t)wanted, sizeof *all);
    for (int greeted = 0; count < wanted; count++) {
        struct connection *c = &all[count];
        struct epoll_event event = {.events = EPOLLIN, .data.ptr = c};
        c->fd = socket(AF_INET, SOCK_STREAM, 0);
        struct sockaddr *server = (struct sockaddr *)&servers[count % servers_count];
        if (c->fd < 0 || connect(c->fd, server, sizeof servers[0])) die("connect");
        setsockopt(c->fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
        if (epoll_ctl(poller, EPOLL_CTL_ADD, c->fd, &event)) die("epoll_ctl");
        if (is_http) continue;

        out_end = is_etcd || is_http2 ? put_http2(out) : put_session(out, SESSION_MS, 0, password);
        flush_out(c);
        if (is_etcd || is_http2 || (count + 1 < wanted && (count + 1) % OPENED_AT_ONCE)) continue;
        for (; greeted <= count; greeted++)
            if (recv(all[greeted].fd, frame, 41, MSG_WAITALL) != 41) die("no session");
    }
}

/* Closes ZooKeeper's sessions, which would otherwise expire during a later load. */
static void close_sessions(void) {
    char reply[64];
    if (is_etcd || is_http || is_http2) return;

    for (int n = 0; n < count; n++) {
        out_end = put(put(put(out, 8, 4), all[n].asked, 4), (uint32_t)CLOSE_SESSION, 4);
        flush_out(&all[n]);
    }
    for (int n = 0; n < count; n++) recv(all[n].fd, reply, sizeof reply, 0);
}

/* Hears answers until none is awaited. Each one makes room for a request of `next`. */
static void run(int outstanding, void (*next)(struct connection *)) {
    struct epoll_event events[512];
    /* A single request goes to all servers in turn, or the result would depend on which server leads. */
    int in_turn = outstanding == 1, turn = outstanding;
    for (int n = 0; n < outstanding; n++) {
        next(&all[n % count]);
        flush_out(&all[n % count]);
    }
    while (awaited) {
        int ready = epoll_wait(poller, events, 512, 60000);
        if (ready <= 0) die("epoll_wait: no answer");
        for (int n = 0; n < ready; n++) {
            struct connection *c = events[n].data.ptr;
            long answers = hear(c);
            if (next && in_turn) c = &all[turn++ % count];
            while (next && answers-- > 0) next(c);
            flush_out(c);
        }
    }
}

static void begin(const char *seconds) {
    began_us = now_us();
    until_us = began_us + (uint64_t)atoi(seconds) * 1000000;
}

static void create_next(struct connection *c) {
    if (filled < znodes) ask(c, CREATE, filled++, now_us());
}

static void read_or_write(struct connection *c) {
    uint64_t now = now_us();
    if (now < until_us) ask(c, rand() % 100 < read_percent ? READ : WRITE, 1 + rand() % CHILDREN, now);
}

static void watch(int subscribers, const char *seconds) {
    open_all(subscribers + 1);
    struct connection *writer = &all[subscribers];
    for (int n = 0; n < subscribers; n++) {
        ask(&all[n], SUBSCRIBE, WATCHED, 0);
        flush_out(&all[n]);
    }
    run(0, NULL);
    begin(seconds);
    while ((changed_us = now_us()) < until_us) {
        /* A change finds quiet servers, or it would wait for those before it. The pause is not part of the time. */
        sleep(1);
        began_us += now_us() - changed_us;
        changed_us = now_us();
        awaited += subscribers;
        ask(writer, WRITE, WATCHED, 0);
        flush_out(writer);
        run(0, NULL);
    }
}

static long percentile_us(double part) {
    long rest = (long)(part * (double)(measured - 1)), step = 0;
    while (step < STEPS && (rest -= latencies[step]) >= 0) step++;
    return step * 10;
}

int main(int words, char **args) {
    const char *load = words > 2 && find_servers() ? args[1] : "";
    memset(payload, 'x', sizeof payload);
    poller = epoll_create1(0);
    if (words == 3 && !strcmp(load, "fill")) {
        znodes = atol(args[2]);
        open_all(1); /* one session, so that parents come first */
        begin("0");
        run(FILL_OUTSTANDING, create_next);
    } else if ((words == 5 || words == 6) && !strcmp(load, "mixed")) {
        int outstanding = atoi(args[3]);
        read_percent = atoi(args[2]);
        int each = words == 6 ? atoi(args[5]) : is_http ? 1 : EACH;
        if (each < 1 || (is_http && each > 1)) {
            fprintf(stderr, "load: EACH must be at least 1, and exactly 1 for HTTP/1.1\n");
            return 2;
        }
        open_all(outstanding > each * servers_count ? outstanding / each : servers_count);
        begin(args[4]);
        run(outstanding, read_or_write);
    } else if (words == 4 && !strcmp(load, "watch")) {
        watch(atoi(args[2]), args[3]);
    } else {
        fprintf(stderr, "load: the arguments are wrong, or BENCH_SERVERS names no servers: see load.c\n");
        return 2;
    }
    printf("{\"ops\": %ld, \"ops_per_s\": %.1f, \"latencies\": [[\"%s\", {\"p50_us\": %ld, \"p99_us\": %ld, \"max_us\": %ld}]], "
           "\"errors\": {\"refused\": %ld}}\n",
           measured, (double)measured * 1e6 / (double)(now_us() - began_us), load, percentile_us(0.5),
           percentile_us(0.99), percentile_us(1), refused);
    close_sessions();
    return 0;
}
