package provider

import (
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework-validators/setvalidator"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"cvlan.invalid/terraform-provider-cvlan/internal/api"
)

type rule struct {
	Name     types.String `tfsdk:"name"`
	Allow    types.Set    `tfsdk:"allow"`
	Deny     types.Set    `tfsdk:"deny"`
	From     types.Set    `tfsdk:"from"`
	Except   types.Set    `tfsdk:"except"`
	To       types.Set    `tfsdk:"to"`
	ToExcept types.Set    `tfsdk:"to_except"`
	Until    types.String `tfsdk:"until"`
	// Null never leaves more access than the configuration states: a deny rule is on, and an allow rule is unmanaged.
	Disabled    types.Bool   `tfsdk:"disabled"`
	Description types.String `tfsdk:"description"`
}

func newRule() resource.Resource {
	selectors := []validator.String{selectorSpelling}
	end := func(description string) schema.SetAttribute {
		return schema.SetAttribute{
			Description: description, Required: true, ElementType: types.StringType,
			Validators: []validator.Set{setvalidator.SizeAtLeast(1), setvalidator.NoNullValues(), setvalidator.ValueStringsAre(selectors...)},
		}
	}
	allow := setAttribute("The ports and services to open, such as tcp/443, udp/1000-1010 or all. Set either this or deny.", nil)
	allow.Validators = append(allow.Validators, setvalidator.ExactlyOneOf(path.MatchRoot("deny")))
	resolve := func(_ operation, name string) (map[string]string, error) { return map[string]string{"name": name}, nil }
	return &managed[rule, *rule]{name: "rule", noun: "rule", resolve: resolve, schema: schema.Schema{
		Description: "One access rule. Rules have no order: a deny overrides every allow. Import it by name.",
		Attributes: map[string]schema.Attribute{
			"name":      nameAttribute("The name, unique in the policy."),
			"allow":     allow,
			"deny":      setAttribute("The ports and services to close.", nil),
			"from":      end("Selectors for the initiators of connections, such as group:ID or tag:web."),
			"except":    setAttribute("Selectors for the exceptions to from.", selectors),
			"to":        end("Selectors for the destinations."),
			"to_except": setAttribute("Selectors for the exceptions to to.", selectors),
			"until": schema.StringAttribute{
				Description: "When the rule expires, as an RFC 3339 time. An expired rule stays in the state.",
				Optional:    true, Validators: []validator.String{timeSpelling}, PlanModifiers: []planmodifier.String{timeSpelling},
			},
			"disabled": schema.BoolAttribute{
				Description: "True turns the rule off, and false turns it on. If omitted, a deny rule is on, and a disabled allow rule stays disabled.", Optional: true,
			},
			"description": schema.StringAttribute{
				Description: "The rule's purpose: one line of at most 1024 bytes. If omitted, the current text stays.", Optional: true,
			},
		},
	}}
}

// adoptSpelling takes each list from other, if that has the same meaning.
func (r *rule) adoptSpelling(op operation, other *rule) error {
	for _, ports := range [][2]*types.Set{{&r.Allow, &other.Allow}, {&r.Deny, &other.Deny}} {
		if isKnownSet(*ports[0]) && isKnownSet(*ports[1]) && isSamePorts(stringsOf(ports[0]), stringsOf(ports[1])) {
			*ports[0] = *ports[1]
		}
	}
	ends := [][2]*types.Set{{&r.From, &other.From}, {&r.Except, &other.Except}, {&r.To, &other.To}, {&r.ToExcept, &other.ToExcept}}
	for _, end := range ends {
		if !isKnownSet(*end[0]) || !isKnownSet(*end[1]) {
			continue
		}
		if isSame, err := isSameSelectors(stringsOf(end[0]), stringsOf(end[1]), op.lookUpID); err != nil {
			return err
		} else if isSame {
			*end[0] = *end[1]
		}
	}
	return nil
}

func isKnownSet(set types.Set) bool {
	for _, element := range set.Elements() {
		if element.IsUnknown() {
			return false
		}
	}
	return isSet(set)
}

func (r *rule) plan(op operation, prior *rule) (path.Paths, error) {
	return nil, r.adoptSpelling(op, prior)
}

// write sends the rule in the given field of the request.
func (r *rule) write(op operation, field string, fields api.Fields) error {
	fields[field] = []api.Rule{{
		Name: r.Name.ValueString(), Allow: stringsOf(r.Allow), Deny: stringsOf(r.Deny), Until: r.Until.ValueString(),
		From: stringsOf(r.From), Except: stringsOf(r.Except), To: stringsOf(r.To), ToExcept: stringsOf(r.ToExcept),
		Disabled: r.Disabled.ValueBoolPointer(), Description: r.Description.ValueStringPointer(),
	}}
	policy, err := op.client.ChangePolicy(op, fields)
	op.warn(policy.Warnings)
	return err
}

func (r *rule) create(op operation) error { return r.write(op, "addRules", api.Fields{}) }

func (r *rule) read(op operation) error {
	actual, exists, err := op.client.FindRule(op, r.Name.ValueString())
	switch {
	case err != nil:
		return err
	case !exists && isPast(r.Until, time.Now()):
		// The controller removed the rule as configured, and would refuse to add it again.
		return nil
	case !exists:
		return errGone
	}
	written := *r
	r.Allow, r.Deny, r.Until = setOf(actual.Allow), setOf(actual.Deny), timeSpelling.keep(r.Until, actual.Until)
	r.From, r.Except, r.To, r.ToExcept = setOf(actual.From), setOf(actual.Except), setOf(actual.To), setOf(actual.ToExcept)
	r.storeManaged(op, actual)
	return r.adoptSpelling(op, &written)
}

// storeManaged refreshes disabled and description, if the configuration has them. A disabled deny rule is always drift.
func (r *rule) storeManaged(op operation, actual api.Rule) {
	isDisabled := types.BoolPointerValue(actual.Disabled).ValueBool()
	if !r.Disabled.IsNull() || isDisabled && len(actual.Deny) > 0 {
		r.Disabled = types.BoolValue(isDisabled)
	} else if isDisabled {
		op.diagnostics.AddWarning("Rule "+actual.Name+" is disabled", "It has no effect. To enable it, set disabled = false.")
	}
	// The controller trims the text.
	description := types.StringPointerValue(actual.Description).ValueString()
	if !r.Description.IsNull() && strings.TrimSpace(r.Description.ValueString()) != description {
		r.Description = types.StringValue(description)
	}
}

// update renames a rule in one write, so that no packet meets a policy without it.
func (r *rule) update(op operation, prior *rule) error {
	sent := *r
	isDeny := len(stringsOf(r.Deny)) > 0
	// A controller of version 0.5 enables a deny rule only if the request says so.
	if r.Disabled.IsNull() && isDeny && prior.Disabled.ValueBool() {
		sent.Disabled = types.BoolValue(false)
	}
	// The controller completes omitted fields only from a rule of the same name.
	if !r.Name.Equal(prior.Name) {
		actual, _, err := op.client.FindRule(op, prior.Name.ValueString())
		if err != nil {
			return err
		}
		if r.Description.IsNull() {
			sent.Description = types.StringPointerValue(actual.Description)
		}
		if r.Disabled.IsNull() && !isDeny {
			sent.Disabled = types.BoolPointerValue(actual.Disabled)
		}
	}
	err := sent.write(op, "addRules", api.Fields{"removeRules": []string{prior.Name.ValueString()}})
	if api.IsNotFound(err, "rule") {
		return r.create(op)
	}
	return err
}

func (r *rule) delete(op operation) error {
	_, err := op.client.ChangePolicy(op, api.Fields{"removeRules": []string{r.Name.ValueString()}})
	return err
}
