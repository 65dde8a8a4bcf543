package api

import "time"

// These types have the fields of proto/cvlan/v1 that the provider reads. encoding/json matches
// names without regard to case, so only Rule, which is also sent, needs tags.

// Page is one page of a list.
type Page[T any] struct {
	Items      []T
	NextCursor string
}

// Cvlan is a network.
type Cvlan struct {
	ID, Name, IPv4CIDR, IPv6CIDR, Approval, FlowLogs string
	SelfService                                      bool
}

// Group is a set of nodes and users.
type Group struct {
	ID, Name, Description string
}

// GroupMember is of the kind node or user.
type GroupMember struct {
	Kind, ID, Name string
}

// Policy has the tenant's access rules.
type Policy struct {
	Rules    []Rule
	Warnings []string
}

// Rule is a PolicyRule.
type Rule struct {
	Name     string   `json:"name"`
	Allow    []string `json:"allow,omitempty"`
	Deny     []string `json:"deny,omitempty"`
	From     []string `json:"from,omitempty"`
	Except   []string `json:"except,omitempty"`
	To       []string `json:"to,omitempty"`
	ToExcept []string `json:"toExcept,omitempty"`
	Until    string   `json:"until,omitempty"`
	// In a request, nil keeps the current value.
	Description *string `json:"description,omitempty"`
	Disabled    *bool   `json:"disabled,omitempty"`
}

// Route leads to a subnet or to the internet.
type Route struct {
	ID, Prefix, ViaID, Description, State string
	LocalPrefix                           string
	Masquerade, Inbound                   bool
}

// Token is a registration token without its secret.
type Token struct {
	ID, CvlanID, Status, Note, Node, NodeID, Address string
	Tags                                             []string
	MaxUses, Uses                                    int64
	Ephemeral                                        bool
	CreatedAt, ExpiresAt                             time.Time
}

// CreatedToken is a TokenCreateResponse.
type CreatedToken struct {
	Token               Token
	Secret, InstallLine string
	Warnings            []string
}

// Webhook has neither its URL nor its secret.
type Webhook struct {
	ID, Name, CACertificate, PauseReason, Revision string
	Types, Tags                                    []string
	OfflineAfterSeconds                            int64
	AllowsPrivateAddresses                         bool
}

// Node is a machine, a device or a gateway.
type Node struct {
	ID, CvlanID, TokenID, ExitID, OwnerID                     string
	Name, Description, WgPublicKey, IPv4, IPv6, State, Status string
	Tags, Endpoints                                           []string
	Online, Ephemeral, Gateway, ThroughGateway                bool
}

// IsMachine returns true if the node runs the agent.
func (n Node) IsMachine() bool { return n.TokenID != "" && !n.Gateway }

// IsDevice returns true if the node is a plain WireGuard device.
func (n Node) IsDevice() bool { return n.TokenID == "" && !n.Gateway }
