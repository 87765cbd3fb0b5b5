"""What the Java clients that Spring and Dubbo share log when they lose a server, or when it has no quorum."""

LOST_ZOOKEEPER = (
    r"Closing socket connection. Attempting reconnect|future isn't success|Sleep extension too large"
    r"|Background .*retry gave up|Session timeout has elapsed while SUSPENDED|Session expired event received"
    r"|Unable to reconnect to ZooKeeper service|have not heard from server"
    # The TLS client logs this for a connection reset, which follows a request that arrives while the server closes the socket.
    r"|ClientCnxnSocketNetty\s*: Unexpected throwable"
)
LOST_NACOS = (
    r"Request stream error|Ignore error event|Server check fail|current client is require tls|Send request fail"
    r"|Connection is unregistered|mark to redo|skip current redo task|Redo \w+ operation|login http request failed"
)
