"""Quorate's request headers from the Python package etcd3:

    pip install -r requirements.txt
    python headers.py 127.0.0.1 2379
"""

import sys

import etcd3
import grpc


class Listener(grpc.UnaryUnaryClientInterceptor):
    """Keeps what the members say besides their answers."""

    told = {}
    session = None  # The newest session token. A lagging member may return an older one.

    def intercept_unary_unary(self, call, details, request):
        answer = call(details, request)
        self.told = dict(answer.trailing_metadata() or ())
        tokens = filter(None, [self.session, self.told.get("quorate-session")])
        self.session = max(tokens, key=lambda token: [int(part) for part in token.split(".")[1:]], default=None)
        return answer


def main():
    client, listener = etcd3.client(host=sys.argv[1], port=int(sys.argv[2])), Listener()
    client.kvstub = etcd3.etcdrpc.KVStub(grpc.intercept_channel(client.channel, listener))

    def refused(write):
        try:
            write()
        except Exception as error:  # the package puts exceptions of its own before the members' words
            cause = error if isinstance(error, grpc.RpcError) else error.__context__
            print("refused:", cause.code().name, cause.details())

    # Headers go with every call until others are set. This write is on every replica before it is acknowledged.
    client.metadata = [("quorate-ack", "ALL")]
    client.put("orders/1", "paid")
    print("acknowledged by", listener.told["quorate-acked"])
    client.metadata = [("quorate-ack", "SOME")]
    refused(lambda: client.put("orders/1", "lost"))

    # A read that holds this write, whichever member answers it.
    client.metadata = [("quorate-session", listener.session)]
    print("read", client.get("orders/1", serializable=True)[0].decode())

    # A write that is made once, however often it is sent.
    client.metadata = None
    lease = client.lease(60)
    client.metadata = [("quorate-request-id", f"{lease.id:x}.1")]
    revisions = {client.put("orders/2", "paid").header.revision for _ in range(2)}
    print("made once:", len(revisions) == 1)

    # A write that needs the lock. The fence is the lock's key, the cluster's incarnation, and the revision that made
    # the key.
    client.metadata = None
    # This package makes one key for each lock. All keys in one directory count as one line for one lock, so each lock
    # has its own.
    lock = client.lock("inventory/stock/lock", ttl=30)
    lock.acquire()
    holder, key = client.get(lock.key)
    # If this process paused until its lease expired, the key now belongs to the next holder, and so would the fence.
    if holder != lock.uuid:
        sys.exit("the lock is not held")
    incarnation = listener.session.split(".")[1]
    fence = [("quorate-fence", f"{lock.key}@{incarnation}.{key.create_revision}")]
    client.metadata = fence
    client.put("inventory/stock", "41")
    print("written while the lock was held")
    client.metadata = None
    lock.release()
    client.metadata = fence
    refused(lambda: client.put("inventory/stock", "40"))


if __name__ == "__main__":
    main()
