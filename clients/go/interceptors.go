package quorate

import (
	"context"
	"errors"
	"slices"

	"google.golang.org/grpc"
)

// Invoke makes one attempt of a unary call, inside the configured interceptors.
func (r route) Invoke(ctx context.Context, method string, request, reply any, options ...grpc.CallOption) error {
	interceptors := r.settings.config.UnaryInterceptors
	var sends int
	var sendErr error
	var invoke grpc.UnaryInvoker = func(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, options ...grpc.CallOption) error {
		sends++
		sendErr = conn.Invoke(ctx, method, request, reply, append([]grpc.CallOption{r.activity.begin()}, options...)...)
		return sendErr
	}
	for _, intercept := range slices.Backward(interceptors) {
		inner := invoke
		invoke = func(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, options ...grpc.CallOption) error {
			return intercept(ctx, method, request, reply, conn, inner, options...)
		}
	}
	err := invoke(ctx, method, request, reply, r.ClientConn, options...)
	// The code of an interceptor's own error does not show whether the member applied the request.
	switch {
	case err == nil || (sends == 1 && errors.Is(err, sendErr)):
		return err
	case sends == 0:
		return classify(err).withOutcome(NotApplied)
	default:
		return classify(err).withOutcome(Unknown)
	}
}

// NewStream opens one stream, inside the configured interceptors.
func (r route) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, options ...grpc.CallOption) (grpc.ClientStream, error) {
	var open grpc.Streamer = func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, options ...grpc.CallOption) (grpc.ClientStream, error) {
		return conn.NewStream(ctx, desc, method, append([]grpc.CallOption{r.activity.begin()}, options...)...)
	}
	for _, intercept := range slices.Backward(r.settings.config.StreamInterceptors) {
		inner := open
		open = func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, options ...grpc.CallOption) (grpc.ClientStream, error) {
			return intercept(ctx, desc, conn, method, inner, options...)
		}
	}
	return open(ctx, desc, r.ClientConn, method, options...)
}
