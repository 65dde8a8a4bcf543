package provider

import (
	"fmt"
	"net/url"
	"slices"

	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"cvlan.invalid/terraform-provider-cvlan/internal/api"
)

// machine owns the node that a token with its name admits. A token cannot own its node,
// because Terraform destroys a token in the same way when it replaces it to rebuild a server.
type machine struct {
	NetworkID types.String `tfsdk:"network_id"`
	Name      types.String `tfsdk:"name"`
	Tags      types.Set    `tfsdk:"tags"`
	NodeID    types.String `tfsdk:"node_id"`
}

func newMachine() resource.Resource {
	return &managed[machine, *machine]{name: "machine", noun: "node", resolve: resolveMachine, schema: schema.Schema{
		Description: "Owns the node that a token with this name admits. Destroying it deletes that node. Import it as NAME or NAME.NETWORK.",
		Attributes: map[string]schema.Attribute{
			"network_id": networkIDAttribute(),
			"name":       nameAttribute("The node's name, for the node attribute of a token. A change renames the node."),
			"tags":       setAttribute("All tags of the node, once it has enrolled. Give them to its token too.", validName),
			"node_id":    computedString("The ID of the node. It is null until the first refresh after the enrolment."),
		},
	}}
}

func resolveMachine(op operation, name string) (map[string]string, error) {
	node, err := api.Get[api.Node](op, op.client, api.Path("nodes", name))
	if err == nil && !node.IsMachine() {
		err = fmt.Errorf("node %q does not run the agent; import a plain device as cvlan_device", name)
	} else if node.OwnerID != "" {
		err = fmt.Errorf("node %q belongs to a user; remove its owner first", name)
	}
	return map[string]string{"network_id": node.CvlanID, "name": node.Name, "node_id": node.ID}, err
}

// nodePath is the path of a node in one network, or in any if networkID is null.
func nodePath(name, networkID types.String) string {
	if networkID.IsNull() {
		return api.Path("nodes", name.ValueString())
	}
	return api.Path("nodes", name.ValueString()+"."+networkID.ValueString())
}

// find returns the owned node, or errGone. The node's name proves nothing: any machine may enrol
// under a free name, and an administrator may rename nodes.
func (m *machine) find(op operation) (api.Node, error) {
	if isSet(m.NodeID) {
		if node, err := api.Get[api.Node](op, op.client, api.Path("nodes", m.NodeID.ValueString())); !api.IsNotFound(err, "node") {
			return node, err
		}
	}
	tokens, err := api.List[api.Token](op, op.client, "/tokens", url.Values{"cvlan": {m.NetworkID.ValueString()}})
	if api.IsNotFound(err, "cvlan") {
		return api.Node{}, errGone
	} else if err != nil {
		return api.Node{}, err
	}
	slices.SortFunc(tokens, func(a, b api.Token) int { return b.CreatedAt.Compare(a.CreatedAt) })
	for _, token := range tokens {
		if token.Node != m.Name.ValueString() {
			continue
		}
		if node, err := admittedNode(op, token); err != errGone {
			return node, err
		}
	}
	return api.Node{}, errGone
}

// admittedNode returns the node of a single-use token, or errGone.
func admittedNode(op operation, token api.Token) (api.Node, error) {
	if token.NodeID == "" {
		return api.Node{}, errGone
	}
	node, err := api.Get[api.Node](op, op.client, api.Path("nodes", token.NodeID))
	if api.IsNotFound(err, "node") {
		err = errGone
	}
	return node, err
}

// create refuses a name in use, because destroy would delete a node that another owner enrolled.
func (m *machine) create(op operation) error {
	m.NodeID = types.StringNull()
	if _, err := api.Get[api.Node](op, op.client, nodePath(m.Name, m.NetworkID)); err == nil {
		return fmt.Errorf("the network has a node %s; choose another name, or import that node", m.Name)
	} else if !api.IsNotFound(err, "node") {
		return err
	}
	node, err := m.find(op)
	if err == nil {
		return fmt.Errorf("node %q enrolled with a token for the name %s; choose another name, or revoke that token", node.Name, m.Name)
	} else if err == errGone {
		return nil
	}
	return err
}

// read keeps the resource without a node, because its server may enrol later.
func (m *machine) read(op operation) error {
	node, err := m.find(op)
	if err == errGone {
		m.NodeID = types.StringNull()
		return nil
	}
	m.NodeID, m.Name, m.Tags = types.StringValue(node.ID), types.StringValue(node.Name), setOf(node.Tags)
	return err
}

func (m *machine) update(op operation, prior *machine) error {
	node, err := prior.find(op)
	if err == errGone {
		return m.create(op)
	} else if err == nil {
		fields := api.Fields{"name": m.Name.ValueString(), "tags": stringsOf(m.Tags)}
		_, err = api.Patch[api.Node](op, op.client, api.Path("nodes", node.ID), fields)
	}
	return err
}

func (m *machine) delete(op operation) error {
	node, err := m.find(op)
	if err != nil {
		return err
	}
	return api.Delete(op, op.client, api.Path("nodes", node.ID))
}
