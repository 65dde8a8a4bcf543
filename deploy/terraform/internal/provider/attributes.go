package provider

import (
	"github.com/hashicorp/terraform-plugin-framework-validators/setvalidator"
	"github.com/hashicorp/terraform-plugin-framework/attr"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/booldefault"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/setdefault"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/stringdefault"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/stringplanmodifier"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"
)

// Attributes that several resources have, and conversions of their values. An optional collection or
// text defaults to the empty value, so that an imported resource matches with or without it.

var (
	keepState = stringplanmodifier.UseStateForUnknown()
	replace   = stringplanmodifier.RequiresReplace()
)

func computedString(description string) schema.StringAttribute {
	return schema.StringAttribute{Description: description, Computed: true, PlanModifiers: []planmodifier.String{keepState}}
}

func nameAttribute(description string) schema.StringAttribute {
	return schema.StringAttribute{Description: description, Required: true, Validators: validName}
}

func networkIDAttribute() schema.StringAttribute {
	return schema.StringAttribute{
		Description: "The ID of the network. A change replaces the resource.",
		Required:    true, Validators: validID, PlanModifiers: []planmodifier.String{replace},
	}
}

func textAttribute(description string, modifiers ...planmodifier.String) schema.StringAttribute {
	return schema.StringAttribute{
		Description: description, Optional: true, Computed: true,
		Default: stringdefault.StaticString(""), PlanModifiers: modifiers,
	}
}

func boolAttribute(description string, fallback bool, modifiers ...planmodifier.Bool) schema.BoolAttribute {
	return schema.BoolAttribute{
		Description: description, Optional: true, Computed: true,
		Default: booldefault.StaticBool(fallback), PlanModifiers: modifiers,
	}
}

func setAttribute(description string, items []validator.String, modifiers ...planmodifier.Set) schema.SetAttribute {
	return schema.SetAttribute{
		Description: description, Optional: true, Computed: true, ElementType: types.StringType,
		Default: setdefault.StaticValue(setOf(nil)), PlanModifiers: modifiers,
		Validators: []validator.Set{setvalidator.NoNullValues(), setvalidator.ValueStringsAre(items...)},
	}
}

// stringsOf never returns nil, because JSON's null would leave a list unchanged.
func stringsOf(collection interface{ Elements() []attr.Value }) []string {
	texts := []string{}
	for _, element := range collection.Elements() {
		texts = append(texts, element.(types.String).ValueString())
	}
	return texts
}

func listOf(texts []string) types.List {
	elements := make([]attr.Value, len(texts))
	for index, text := range texts {
		elements[index] = types.StringValue(text)
	}
	return types.ListValueMust(types.StringType, elements)
}

// setOf drops duplicates, which a rule from another client may have.
func setOf(texts []string) types.Set {
	return types.SetValueMust(types.StringType, listOf(sortedUnique(texts)).Elements())
}

func stringOrNull(text string) types.String {
	if text == "" {
		return types.StringNull()
	}
	return types.StringValue(text)
}

func isSet(value attr.Value) bool { return !value.IsNull() && !value.IsUnknown() }
