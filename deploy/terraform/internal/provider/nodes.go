package provider

import (
	"cmp"
	"net/url"
	"slices"

	"github.com/hashicorp/terraform-plugin-framework/datasource"
	"github.com/hashicorp/terraform-plugin-framework/datasource/schema"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"cvlan.invalid/terraform-provider-cvlan/internal/api"
)

type nodesQuery struct {
	NetworkID types.String `tfsdk:"network_id"`
	TokenID   types.String `tfsdk:"token_id"`
	Tag       types.String `tfsdk:"tag"`
	Nodes     []node       `tfsdk:"nodes"`
}

func newNodesSource() datasource.DataSource {
	return &dataSource[nodesQuery, *nodesQuery]{name: "nodes", schema: schema.Schema{
		Description: "The tenant's nodes that match all given filters.",
		Attributes: map[string]schema.Attribute{
			"network_id": schema.StringAttribute{Description: "Selects the nodes of this network.", Optional: true, Validators: validID},
			"token_id":   schema.StringAttribute{Description: "Selects the nodes that enrolled with this token.", Optional: true, Validators: validID},
			"tag":        schema.StringAttribute{Description: "Selects the nodes with this tag.", Optional: true, Validators: validName},
			"nodes": schema.ListNestedAttribute{
				Description: "The nodes, sorted by name.",
				Computed:    true, NestedObject: schema.NestedAttributeObject{Attributes: nodeAttributes()},
			},
		},
	}}
}

func listNodes(op operation, networkID, tokenID types.String) ([]api.Node, error) {
	filter := url.Values{}
	if isSet(networkID) {
		filter.Set("cvlan", networkID.ValueString())
	}
	if isSet(tokenID) {
		filter.Set("token", tokenID.ValueString())
	}
	return api.List[api.Node](op, op.client, "/nodes", filter)
}

func (q *nodesQuery) read(op operation) error {
	nodes, err := listNodes(op, q.NetworkID, q.TokenID)
	slices.SortFunc(nodes, func(a, b api.Node) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	q.Nodes = []node{}
	for _, actual := range nodes {
		if q.Tag.IsNull() || slices.Contains(actual.Tags, q.Tag.ValueString()) {
			q.Nodes = append(q.Nodes, nodeOf(actual))
		}
	}
	return err
}
