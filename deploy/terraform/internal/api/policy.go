package api

import (
	"context"
	"sync"
)

// The API returns only the whole policy. Without this cache, a plan of n rules would download n² rules.
type policyCache struct {
	// Also held during a change, because the controller restarts changes that overlap.
	mutex sync.Mutex
	rules map[string]Rule
	// Client.writes before the rules were read. Any write may rename a resource in a selector.
	writes uint64
}

// FindRule returns the rule of this name. It reads the policy once, and again after each write.
func (c *Client) FindRule(ctx context.Context, name string) (rule Rule, exists bool, err error) {
	cache := &c.policy
	cache.mutex.Lock()
	defer cache.mutex.Unlock()
	if writes := c.writes.Load(); cache.rules == nil || cache.writes != writes {
		policy, err := Get[Policy](ctx, c, "/policy")
		if err != nil {
			return Rule{}, false, err
		}
		cache.rules, cache.writes = make(map[string]Rule, len(policy.Rules)), writes
		for _, rule := range policy.Rules {
			cache.rules[rule.Name] = rule
		}
	}
	rule, exists = cache.rules[name]
	return rule, exists, nil
}

// ChangePolicy sends a PolicyUpdateRequest.
func (c *Client) ChangePolicy(ctx context.Context, fields Fields) (Policy, error) {
	c.policy.mutex.Lock()
	defer c.policy.mutex.Unlock()
	return Patch[Policy](ctx, c, "/policy", fields)
}
