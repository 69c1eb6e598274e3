package example;

import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.Context;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.ForwardingClientCallListener.SimpleForwardingClientCallListener;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.time.Duration;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/** The request headers and the timeout of one attempt, and its trailers once it has ended. */
record CallHeaders(Map<String, String> request, Duration timeout, CompletableFuture<Metadata> trailers) {
    private static final Set<String> SERVICES = Set.of("etcdserverpb.KV", "v3lockpb.Lock", "v3electionpb.Election");
    static final Context.Key<CallHeaders> KEY = Context.key("quorate-headers");

    static Metadata.Key<String> name(String header) {
        return Metadata.Key.of(header, Metadata.ASCII_STRING_MARSHALLER);
    }

    /** jetcd starts calls on its executor, so that executor must carry the context along. */
    static final class ContextExecutor extends ThreadPoolExecutor {
        ContextExecutor() {
            super(4, 4, 0, TimeUnit.SECONDS, new LinkedBlockingQueue<>());
        }

        @Override
        public void execute(Runnable task) {
            super.execute(Context.current().wrap(task));
        }
    }

    /** Adds the headers. A KV call that has lost its context is refused, because it may have lost a fence. */
    static final class Interceptor implements ClientInterceptor {
        @Override
        public <Q, R> ClientCall<Q, R> interceptCall(MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
            if (!SERVICES.contains(method.getServiceName())) {
                return next.newCall(method, options);
            }
            CallHeaders headers = KEY.get();
            if (headers == null) {
                throw Status.FAILED_PRECONDITION.withDescription("the call has lost its headers").asRuntimeException();
            }
            CallOptions limited = options.withDeadlineAfter(headers.timeout().toMillis(), TimeUnit.MILLISECONDS);
            return new SimpleForwardingClientCall<>(next.newCall(method, limited)) {
                @Override
                public void start(Listener<R> listener, Metadata metadata) {
                    headers.request().forEach((header, value) -> metadata.put(name(header), value));
                    super.start(new SimpleForwardingClientCallListener<>(listener) {
                        @Override
                        public void onClose(Status status, Metadata trailers) {
                            headers.trailers().complete(trailers);
                            super.onClose(status, trailers);
                        }
                    }, metadata);
                }
            };
        }
    }
}
