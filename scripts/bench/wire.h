/*
 * The parts of load.c that know ZooKeeper's protocol and HTTP/2, the servers and the clock.
 */
#include <arpa/inet.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

static struct sockaddr_in servers[16];
static int servers_count, is_etcd, is_http, is_http2;

static void die(const char *what) {
    perror(what);
    exit(1);
}

static uint64_t now_us(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (uint64_t)time.tv_sec * 1000000 + (uint64_t)time.tv_nsec / 1000;
}

/* Reads the protocol from BENCH_PROTOCOL, and the servers' addresses from BENCH_SERVERS. Returns 0 if these are not set. */
static int find_servers(void) {
    char *list = getenv("BENCH_SERVERS"), *protocol = getenv("BENCH_PROTOCOL");
    is_etcd = protocol && !strcmp(protocol, "etcd");
    is_http = protocol && !strcmp(protocol, "http");
    is_http2 = protocol && !strcmp(protocol, "http2");
    list = list ? strdup(list) : NULL;
    for (char *address = list ? strtok(list, ",") : NULL; address && servers_count < 16; address = strtok(NULL, ",")) {
        char *port = strrchr(address, ':');
        *port++ = 0;
        servers[servers_count].sin_family = AF_INET;
        servers[servers_count].sin_port = htons((uint16_t)atoi(port));
        inet_pton(AF_INET, address, &servers[servers_count++].sin_addr);
    }
    return servers_count;
}

/* This and all other functions that put something return its end. */
static char *put(char *at, uint64_t value, int bytes) {
    for (int n = 0; n < bytes; n++) at[n] = (char)(value >> (8 * (bytes - 1 - n)));
    return at + bytes;
}

static uint64_t take(const char *at, int bytes) {
    uint64_t value = 0;
    for (int n = 0; n < bytes; n++) value = value << 8 | (uint8_t)at[n];
    return value;
}

static char *put_bytes(char *at, const void *bytes, size_t size) {
    memcpy(at, bytes, size);
    return at + size;
}

/* Asks ZooKeeper for a new session (0), or for an old one with its password. */
static char *put_session(char *at, int timeout_ms, uint64_t session, const char password[16]) {
    at = put(put(at, 45, 4), 0, 12); /* the protocol's version, no last zxid */
    at = put(put(put(at, (uint64_t)timeout_ms, 4), session, 8), 16, 4);
    return put(put_bytes(at, password, 16), 0, 1); /* not for reads only */
}

enum frame { DATA = 0, HEADERS = 1, RST_STREAM = 3, SETTINGS = 4, WINDOW_UPDATE = 8 };
enum flag { ACK = 1, END_STREAM = 1, END_HEADERS = 4 };

static char *put_frame_head(char *at, size_t size, enum frame type, int flags, uint32_t stream) {
    return put(put(put(put(at, size, 3), type, 1), (uint64_t)flags, 1), stream, 4);
}

/* Begins HTTP/2, with windows so large that they never have to be renewed. */
static char *put_http2(char *at) {
    at = put_bytes(at, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 24);
    at = put(put(put_frame_head(at, 6, SETTINGS, 0, 0), 4, 2), INT32_MAX, 4);
    at = put(put_frame_head(at, 4, WINDOW_UPDATE, 0, 0), INT32_MAX - 65535, 4);
    return put_frame_head(at, 0, SETTINGS, ACK, 0);
}

static char *put_varint(char *at, uint64_t value) {
    for (; value >= 0x80; value >>= 7) *at++ = (char)(value | 0x80);
    *at++ = (char)value;
    return at;
}

/* Calls a method with one message. The flags are END_STREAM if no other message follows. */
static char *put_call(char *at, uint32_t stream, const char *method, const char *message, size_t size, int flags) {
    /* POST, http, path, authority, content-type, te. */
    char head[256], *end = put_bytes(head, "\x83\x86\x04", 3);
    end = put_bytes(put(end, strlen(method), 1), method, strlen(method));
    end = put_bytes(end, "\x01\x04" "etcd\x0f\x10\x10" "application/grpc\0\x02te\x08trailers", 38);
    at = put_frame_head(at, (size_t)(end - head), HEADERS, END_HEADERS, stream);
    at = put_bytes(at, head, (size_t)(end - head));
    at = put(put(put_frame_head(at, 5 + size, DATA, flags, stream), 0, 1), size, 4);
    return put_bytes(at, message, size);
}
