package provider

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/hashicorp/terraform-plugin-framework-validators/int64validator"
	"github.com/hashicorp/terraform-plugin-framework-validators/stringvalidator"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/boolplanmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/int64default"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/int64planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/mapplanmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/setplanmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/stringdefault"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"cvlan.invalid/terraform-provider-cvlan/internal/api"
)

const (
	defaultLifetime = "1h"
	statusActive    = "active"
	// The provider's own status for a token that the controller does not have.
	statusDeleted = "deleted"
)

// The controller has the same limits, but applies them after Terraform has destroyed the old server.
var lifetimeSpelling = spelling{"a duration from 1m to 366d", func(text string) (string, bool) {
	duration, err := parseDuration(text)
	return duration.String(), err == nil && duration >= time.Minute && duration <= 366*24*time.Hour
}}

type token struct {
	ID             types.String `tfsdk:"id"`
	NetworkID      types.String `tfsdk:"network_id"`
	Node           types.String `tfsdk:"node"`
	Address        types.String `tfsdk:"address"`
	Ephemeral      types.Bool   `tfsdk:"ephemeral"`
	Tags           types.Set    `tfsdk:"tags"`
	MaxUses        types.Int64  `tfsdk:"max_uses"`
	Note           types.String `tfsdk:"note"`
	ExpiresIn      types.String `tfsdk:"expires_in"`
	RenewBefore    types.String `tfsdk:"renew_before"`
	Triggers       types.Map    `tfsdk:"triggers"`
	Secret         types.String `tfsdk:"secret"`
	InstallCommand types.String `tfsdk:"install_command"`
	ExpiresAt      types.String `tfsdk:"expires_at"`
	Status         types.String `tfsdk:"status"`
	Uses           types.Int64  `tfsdk:"uses"`
}

type tokenResource struct{ managed[token, *token] }

func newToken() resource.Resource {
	secret := func(description string) schema.StringAttribute {
		attribute := computedString(description + " Null after an import.")
		attribute.Sensitive = true
		return attribute
	}
	// An imported token has no triggers.
	hadTriggers := func(_ context.Context, req planmodifier.MapRequest, resp *mapplanmodifier.RequiresReplaceIfFuncResponse) {
		resp.RequiresReplace = !req.StateValue.IsNull()
	}
	const triggers = "Arbitrary values, such as a server's image. Once they are set, a change replaces the token."
	return &tokenResource{managed[token, *token]{name: "token", noun: "token", resolve: resolveIn("tokens"), schema: schema.Schema{
		Description: "A registration token. Every change but of renew_before replaces it. Destroying it deletes no node. Import it by ID.",
		Attributes: map[string]schema.Attribute{
			"id":         computedString("The token's ID."),
			"network_id": networkIDAttribute(),
			"node": schema.StringAttribute{
				Description: "The name of the node. If that node exists, the new machine takes its place. It needs max_uses = 1.",
				Optional:    true, Validators: validName, PlanModifiers: []planmodifier.String{replace},
			},
			"address": schema.StringAttribute{
				Description: "The node's IPv4 or IPv6 address in the network. It needs node.",
				// Without a name, a rebuilt server would find its address taken by its old node.
				Optional: true, Validators: []validator.String{addressSpelling, stringvalidator.AlsoRequires(path.MatchRoot("node"))},
				PlanModifiers: []planmodifier.String{addressSpelling, replace},
			},
			"ephemeral": boolAttribute("Whether the controller deletes the token's nodes after they go offline. Default: false.",
				false, boolplanmodifier.RequiresReplace()),
			"tags": setAttribute("The tags that the token's nodes receive.", validName, setplanmodifier.RequiresReplace()),
			"max_uses": schema.Int64Attribute{
				Description: "The number of machines that may enrol. Default: 1.",
				Optional:    true, Computed: true, Default: int64default.StaticInt64(1),
				Validators:    []validator.Int64{int64validator.AtLeast(1)},
				PlanModifiers: []planmodifier.Int64{int64planmodifier.RequiresReplace()},
			},
			"note": textAttribute("Free text, at most 1024 bytes.", replace),
			"expires_in": schema.StringAttribute{
				Description: "The lifetime, from 1m to 366d. Default: 1h.",
				Optional:    true, Computed: true, Default: stringdefault.StaticString(defaultLifetime), Validators: []validator.String{lifetimeSpelling},
				PlanModifiers: []planmodifier.String{durationSpelling, replace},
			},
			"renew_before": schema.StringAttribute{
				Description: "Replaces the token when it expires within this duration, or is unusable. A single-use token that was used stays.",
				Optional:    true, Validators: validDuration,
			},
			"triggers": schema.MapAttribute{
				Description: triggers, Optional: true, ElementType: types.StringType,
				PlanModifiers: []planmodifier.Map{mapplanmodifier.RequiresReplaceIf(hadTriggers, triggers, triggers)},
			},
			"secret":          secret("The token that a machine enrols with."),
			"install_command": secret("The command that installs the agent and enrols the machine. Empty if the controller has no packages."),
			"expires_at":      computedString("When the token expires, as an RFC 3339 time."),
			"status":          computedString("active, used_up, expired, cvlan_deleted or deleted."),
			"uses": schema.Int64Attribute{
				Description: "The number of machines that have enrolled, or null if a deleted token left no trace of that.",
				Computed:    true, PlanModifiers: []planmodifier.Int64{int64planmodifier.UseStateForUnknown()},
			},
		},
	}}}
}

func (*tokenResource) ValidateConfig(ctx context.Context, req resource.ValidateConfigRequest, resp *resource.ValidateConfigResponse) {
	var config token
	if resp.Diagnostics.Append(req.Config.Get(ctx, &config)...); resp.Diagnostics.HasError() {
		return
	}
	if config.ExpiresIn.IsNull() {
		config.ExpiresIn = types.StringValue(defaultLifetime)
	}
	if lifetime := durationOf(config.ExpiresIn); lifetime > 0 && durationOf(config.RenewBefore) >= lifetime {
		resp.Diagnostics.AddAttributeError(path.Root("renew_before"), "Invalid value", fmt.Sprintf(
			"%s is not shorter than expires_in, %s, so every apply would replace the token", config.RenewBefore, config.ExpiresIn))
	}
}

func (t *token) mayBeUsed() bool { return t.Uses.IsNull() || t.Uses.ValueInt64() > 0 }

// isDue returns true if the token needs a successor. A new secret usually rebuilds the servers that
// received the old one, so a token that was used is replaced only on request.
func (t *token) isDue(now time.Time) bool {
	isUsed, isUsable := t.mayBeUsed(), t.Status.ValueString() == statusActive
	if isUsed && (t.MaxUses.ValueInt64() == 1 || !isSet(t.RenewBefore)) {
		return false
	}
	return !isUsable || isSet(t.RenewBefore) && isPast(t.ExpiresAt, now.Add(durationOf(t.RenewBefore)))
}

func (t *token) plan(op operation, prior *token) (replace path.Paths, err error) {
	if t.isDue(time.Now()) {
		t.ExpiresAt, replace = types.StringUnknown(), path.Paths{path.Root("expires_at")}
	}
	if !reflect.DeepEqual(t, prior) && isSet(t.Node) && isSet(t.NetworkID) {
		err = t.warnOfConflict(op)
	}
	return replace, err
}

// warnOfConflict predicts node_not_replaceable, because Terraform destroys the old server before it
// requests the new token. It is no error, because the same apply may change the node first.
func (t *token) warnOfConflict(op operation) error {
	node, err := api.Get[api.Node](op, op.client, nodePath(t.Node, t.NetworkID))
	if api.IsNotFound(err, "node") {
		return nil
	} else if err != nil {
		return err
	}
	if node.Status == "disabled" {
		op.diagnostics.AddWarning("The new server will have no peers", fmt.Sprintf(
			"node %s is disabled, and stays so until `cvlanctl node enable`.", t.Node))
	}
	isMissing := func(tag string) bool { return !slices.Contains(node.Tags, tag) }
	hasAddress := func(address string) bool { return addressSpelling.isSame(t.Address, types.StringValue(address)) }
	var conflict string
	switch {
	case node.OwnerID != "":
		conflict = "belongs to a user"
	case isSet(t.Address) && !hasAddress(node.IPv4) && !hasAddress(node.IPv6):
		conflict = "has another address"
	case t.Ephemeral.ValueBool() && !node.Ephemeral:
		conflict = "is not ephemeral"
	case slices.ContainsFunc(stringsOf(t.Tags), isMissing):
		conflict = "lacks one of the tags"
	default:
		return nil
	}
	op.diagnostics.AddWarning("The controller may refuse the new token", fmt.Sprintf(
		"node %s %s. Change or delete the node first, unless this plan does that.", t.Node, conflict))
	return nil
}

func (t *token) path() string { return api.Path("tokens", t.ID.ValueString()) }

// storeProgress stores the attributes that the controller determines.
func (t *token) storeProgress(actual api.Token) {
	t.ID, t.Status, t.Uses = types.StringValue(actual.ID), types.StringValue(actual.Status), types.Int64Value(actual.Uses)
	t.ExpiresAt = types.StringValue(actual.ExpiresAt.Format(time.RFC3339Nano))
}

// storeSettings completes an imported token. A token's settings never change.
func (t *token) storeSettings(actual api.Token) {
	t.NetworkID, t.Node, t.Address = types.StringValue(actual.CvlanID), stringOrNull(actual.Node), stringOrNull(actual.Address)
	t.Ephemeral, t.Tags = types.BoolValue(actual.Ephemeral), setOf(actual.Tags)
	t.MaxUses, t.Note = types.Int64Value(actual.MaxUses), types.StringValue(actual.Note)
	t.ExpiresIn = types.StringValue(actual.ExpiresAt.Sub(actual.CreatedAt).Round(time.Second).String())
}

func (t *token) create(op operation) error {
	fields := api.Fields{
		"cvlan": t.NetworkID.ValueString(), "tags": stringsOf(t.Tags), "note": t.Note.ValueString(),
		"maxUses": t.MaxUses.ValueInt64(), "expiresInSeconds": int64(durationOf(t.ExpiresIn) / time.Second),
	}
	if isSet(t.Node) {
		fields["node"] = t.Node.ValueString()
	}
	if isSet(t.Address) {
		fields["address"] = t.Address.ValueString()
	}
	if t.Ephemeral.ValueBool() {
		fields["ephemeral"] = true
	}
	created, err := op.client.CreateToken(op, fields)
	if err != nil {
		return err
	}
	op.warn(created.Warnings)
	t.storeProgress(created.Token)
	t.Secret, t.InstallCommand = types.StringValue(created.Secret), types.StringValue(created.InstallLine)
	return nil
}

func (t *token) read(op operation) error {
	actual, err := api.Get[api.Token](op, op.client, t.path())
	if api.IsNotFound(err, "token") {
		return t.readDeleted(op)
	} else if err != nil {
		return err
	}
	if t.NetworkID.IsNull() {
		t.storeSettings(actual)
	}
	t.storeProgress(actual)
	return nil
}

// readDeleted keeps the token in the state. It may have been used since the last refresh, and then
// only its nodes show that. The controller deletes a token long after its expiry, and its nodes may
// be gone by then.
func (t *token) readDeleted(op operation) error {
	wasActive := t.Status.ValueString() == statusActive
	t.Status = types.StringValue(statusDeleted)
	if t.mayBeUsed() || !wasActive {
		return nil
	}
	nodes, err := listNodes(op, types.StringNull(), t.ID)
	t.Uses = types.Int64Value(int64(len(nodes)))
	if len(nodes) == 0 && isPast(t.ExpiresAt, time.Now()) {
		t.Uses = types.Int64Null()
	}
	return err
}

// update has nothing to send: only the provider reads renew_before and triggers.
func (*token) update(operation, *token) error { return nil }

func (t *token) delete(op operation) error { return api.Delete(op, op.client, t.path()) }
