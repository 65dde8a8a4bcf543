package api

import (
	"context"
	"fmt"
)

// Maximum number of tokens that one call of CreateToken creates.
const tokenAttemptsMax = 5

// CreateToken returns a new token with its secret. Only the first response to a request has the
// secret. If that response was lost, the token is useless, so it is revoked and another is created.
func (c *Client) CreateToken(ctx context.Context, fields Fields) (CreatedToken, error) {
	for range tokenAttemptsMax {
		created, err := Post[CreatedToken](ctx, c, "/tokens", fields)
		if err != nil || created.Secret != "" {
			return created, err
		}
		if err := Delete(ctx, c, Path("tokens", created.Token.ID)); err != nil && !IsNotFound(err, "token") {
			return CreatedToken{}, fmt.Errorf("cannot revoke token %s, whose secret was lost: %w", created.Token.ID, err)
		}
	}
	return CreatedToken{}, fmt.Errorf("the response with the secret was lost %d times; try again", tokenAttemptsMax)
}
