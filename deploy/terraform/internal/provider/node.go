package provider

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/terraform-plugin-framework-validators/stringvalidator"
	"github.com/hashicorp/terraform-plugin-framework/datasource"
	"github.com/hashicorp/terraform-plugin-framework/datasource/schema"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"cvlan.invalid/terraform-provider-cvlan/internal/api"
)

const pollInterval = 500 * time.Millisecond

var errNotEnrolled = errors.New("no node has enrolled with this token; check the machine and `cvlanctl node refusals`. " +
	"If the node was deleted, replace the token with -replace")

// node has the attributes that both data sources return.
type node struct {
	ID          types.String `tfsdk:"id"`
	Name        types.String `tfsdk:"name"`
	NetworkID   types.String `tfsdk:"network_id"`
	TokenID     types.String `tfsdk:"token_id"`
	IPv4        types.String `tfsdk:"ipv4"`
	IPv6        types.String `tfsdk:"ipv6"`
	PublicKey   types.String `tfsdk:"public_key"`
	Tags        types.Set    `tfsdk:"tags"`
	Description types.String `tfsdk:"description"`
	Ephemeral   types.Bool   `tfsdk:"ephemeral"`
	Online      types.Bool   `tfsdk:"online"`
	State       types.String `tfsdk:"state"`
}

func nodeAttributes() map[string]schema.Attribute {
	text := func(description string) schema.Attribute {
		return schema.StringAttribute{Description: description, Computed: true}
	}
	return map[string]schema.Attribute{
		"id":          text("The node's ID."),
		"name":        text("The node's name."),
		"network_id":  text("The ID of its network."),
		"token_id":    text("The ID of the token that it enrolled with, or null for a plain device."),
		"ipv4":        text("Its IPv4 address."),
		"ipv6":        text("Its IPv6 address, or null."),
		"public_key":  text("Its WireGuard public key."),
		"description": text("Its description."),
		"state":       text("Its state as cvlanctl shows it, such as online, offline, faulty or device."),
		"tags":        schema.SetAttribute{Description: "Its tags.", Computed: true, ElementType: types.StringType},
		"ephemeral":   schema.BoolAttribute{Description: "Whether the controller deletes it after it goes offline.", Computed: true},
		"online":      schema.BoolAttribute{Description: "Whether it is connected to a controller.", Computed: true},
	}
}

func nodeOf(actual api.Node) node {
	return node{
		ID: types.StringValue(actual.ID), Name: types.StringValue(actual.Name),
		NetworkID: types.StringValue(actual.CvlanID), TokenID: stringOrNull(actual.TokenID),
		IPv4: types.StringValue(actual.IPv4), IPv6: stringOrNull(actual.IPv6),
		PublicKey: types.StringValue(actual.WgPublicKey), Tags: setOf(actual.Tags),
		Description: types.StringValue(actual.Description), State: types.StringValue(actual.State),
		Ephemeral: types.BoolValue(actual.Ephemeral), Online: types.BoolValue(actual.Online),
	}
}

type nodeQuery struct {
	node
	Wait types.String `tfsdk:"wait"`
}

func newNodeSource() datasource.DataSource {
	attributes := nodeAttributes()
	key := func(description string, validators ...validator.String) schema.Attribute {
		return schema.StringAttribute{Description: description, Optional: true, Computed: true, Validators: validators}
	}
	attributes["name"] = key("The node's name. Set either this or token_id.", validName[0], stringvalidator.ExactlyOneOf(path.MatchRoot("token_id")))
	attributes["token_id"] = key("The ID of the token that the node enrolled with.", idSpelling)
	attributes["network_id"] = key("The ID of the node's network. Set it if several networks have the name.", idSpelling)
	attributes["wait"] = schema.StringAttribute{
		Description: "How long to wait for the node to enrol. Default: 0s.", Optional: true, Validators: validDuration,
	}
	return &dataSource[nodeQuery, *nodeQuery]{name: "node", schema: schema.Schema{
		Description: "One node, by its name or by its token.", Attributes: attributes,
	}}
}

func (q *nodeQuery) find(op operation) (api.Node, error) {
	if isSet(q.Name) {
		return api.Get[api.Node](op, op.client, nodePath(q.Name, q.NetworkID))
	}
	switch nodes, err := listNodes(op, q.NetworkID, q.TokenID); {
	case err != nil:
		return api.Node{}, err
	case len(nodes) == 0:
		return q.findReplaced(op)
	case len(nodes) > 1:
		return api.Node{}, fmt.Errorf("%d nodes have enrolled with this token; use cvlan_nodes", len(nodes))
	default:
		return nodes[0], nil
	}
}

// findReplaced returns the token's node after a machine with another token has taken its place.
func (q *nodeQuery) findReplaced(op operation) (node api.Node, err error) {
	token, err := api.Get[api.Token](op, op.client, api.Path("tokens", q.TokenID.ValueString()))
	if err == nil {
		node, err = admittedNode(op, token)
	}
	if err == errGone || api.IsNotFound(err, "token") || err == nil && isSet(q.NetworkID) && node.CvlanID != q.NetworkID.ValueString() {
		return api.Node{}, errNotEnrolled
	}
	node.TokenID = token.ID
	return node, err
}

func (q *nodeQuery) read(op operation) error {
	deadline := time.Now().Add(durationOf(q.Wait))
	for {
		actual, err := q.find(op)
		if err == nil {
			q.node = nodeOf(actual)
			return nil
		}
		if isAbsent := err == errNotEnrolled || api.IsNotFound(err, "node"); !isAbsent || !time.Now().Before(deadline) {
			return err
		}
		if err := api.Sleep(op, pollInterval); err != nil {
			return err
		}
	}
}
