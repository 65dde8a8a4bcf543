package provider

import (
	"fmt"

	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"cvlan.invalid/terraform-provider-cvlan/internal/api"
)

// machine owns the node of one name, whichever token enrolled it. A token cannot own its node,
// because Terraform destroys a token in the same way when it replaces it to rebuild a server.
type machine struct {
	NetworkID types.String `tfsdk:"network_id"`
	Name      types.String `tfsdk:"name"`
	Tags      types.Set    `tfsdk:"tags"`
}

func newMachine() resource.Resource {
	return &managed[machine, *machine]{name: "machine", noun: "node", resolve: resolveMachine, schema: schema.Schema{
		Description: "Owns the node that enrols under a name. Destroying it deletes that node. Import it as NAME or NAME.NETWORK.",
		Attributes: map[string]schema.Attribute{
			"network_id": networkIDAttribute(),
			"name":       nameAttribute("The node's name, for the node attribute of a token. A change renames the node."),
			"tags":       setAttribute("All tags of the node, once it has enrolled. Give them to its token too.", validName),
		},
	}}
}

func resolveMachine(op operation, name string) (map[string]string, error) {
	node, err := api.Get[api.Node](op, op.client, api.Path("nodes", name))
	if err == nil && !node.IsMachine() {
		err = fmt.Errorf("node %q does not run the agent; import a plain device as cvlan_device", name)
	}
	return map[string]string{"network_id": node.CvlanID, "name": node.Name}, err
}

// nodePath is the path of a node in one network, or in any if networkID is null.
func nodePath(name, networkID types.String) string {
	if networkID.IsNull() {
		return api.Path("nodes", name.ValueString())
	}
	return api.Path("nodes", name.ValueString()+"."+networkID.ValueString())
}

// find returns the enrolled node, or errGone.
func (m *machine) find(op operation) (api.Node, error) {
	node, err := api.Get[api.Node](op, op.client, nodePath(m.Name, m.NetworkID))
	if api.IsNotFound(err, "node") || err == nil && !node.IsMachine() {
		return api.Node{}, errGone
	}
	return node, err
}

// create refuses a name in use, because destroy would delete a node that another owner enrolled.
func (m *machine) create(op operation) error {
	_, err := api.Get[api.Node](op, op.client, nodePath(m.Name, m.NetworkID))
	if err == nil {
		return fmt.Errorf("the network has a node %s; choose another name, or import that node", m.Name)
	} else if api.IsNotFound(err, "node") {
		return nil
	}
	return err
}

// read keeps the resource without a node, because its server may enrol later.
func (m *machine) read(op operation) error {
	node, err := m.find(op)
	if err == errGone {
		return nil
	}
	m.Tags = setOf(node.Tags)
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
