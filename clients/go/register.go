package quorate

import (
	"context"

	"quorate.dev/client/quoratepb"
)

// ReadRegister reads a quorum register, which works without a leader. found is false if it was never written.
func (c *Client) ReadRegister(ctx context.Context, key string) (value string, found bool, err error) {
	var response quoratepb.ReadRegisterResponse
	err = c.Conn().Invoke(ctx, "/quorate.v1.Register/Read", &quoratepb.ReadRegisterRequest{Key: []byte(key)}, &response)
	return string(response.Value), response.Tag != nil, err
}

// WriteRegister writes a quorum register. A write with an Unknown outcome is not retried, because that would be a
// second write, and it may take effect at any later time. A register cannot be fenced, so the write is refused
// in the scope of a lock, and by a client that has a fence.
func (c *Client) WriteRegister(ctx context.Context, key, value string) error {
	request := &quoratepb.WriteRegisterRequest{Key: []byte(key), Value: []byte(value)}
	return c.Conn().Invoke(ctx, "/quorate.v1.Register/Write", request, &quoratepb.WriteRegisterResponse{})
}
