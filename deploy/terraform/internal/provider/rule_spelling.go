package provider

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"cvlan.invalid/terraform-provider-cvlan/internal/api"
)

// The controller returns tcp/443 for 443, 10.0.0.7/32 for 10.0.0.7, and a group's name for its ID.

var portRange = regexp.MustCompile(`^(?:(tcp|udp)/)?0*([0-9]+)(?:-0*([0-9]+))?$`)

func canonicalPorts(texts []string) []string {
	var ports []string
	for _, text := range texts {
		if text == "tcp" || text == "udp" {
			text += "/1-65535"
		}
		if match := portRange.FindStringSubmatch(text); match != nil {
			text = fmt.Sprintf("%s/%s-%s", cmp.Or(match[1], "tcp"), match[2], cmp.Or(match[3], match[2]))
		}
		ports = append(ports, text)
	}
	return sortedUnique(ports)
}

func isSamePorts(a, b []string) bool { return slices.Equal(canonicalPorts(a), canonicalPorts(b)) }

// A bare name is refused, because its meaning depends on the resources that exist when it is applied.
var selectorSpelling = spelling{
	"a selector with its kind, such as group:web, tag:web or node:web, an address, or any",
	func(selector string) (string, bool) {
		terms := splitTerms(selector)
		isBare := func(term string) bool {
			return !strings.ContainsAny(term, ":/") && !slices.Contains([]string{"any", "same-cvlan", "same-user", "internet"}, term)
		}
		return strings.Join(terms, "+"), !slices.ContainsFunc(terms, isBare)
	},
}

// splitTerms returns a selector's conditions, with addresses in their canonical form.
func splitTerms(selector string) []string {
	var terms []string
	for term := range strings.SplitSeq(selector, "+") {
		term = strings.TrimSpace(term)
		text := strings.TrimPrefix(term, "subnet:")
		kind := term[:len(term)-len(text)]
		if address, err := netip.ParseAddr(text); err == nil {
			term = kind + netip.PrefixFrom(address, address.BitLen()).String()
		} else if prefix, err := netip.ParsePrefix(text); err == nil {
			term = kind + prefix.String()
		}
		terms = append(terms, term)
	}
	return terms
}

// termResolver replaces the name in a term with an ID.
type termResolver func(term string) (string, error)

func canonicalSelectors(selectors []string, resolve termResolver) ([]string, error) {
	var canonical []string
	for _, selector := range selectors {
		terms := splitTerms(selector)
		for index, term := range terms {
			resolved, err := resolve(term)
			if err != nil {
				return nil, err
			}
			terms[index] = resolved
		}
		canonical = append(canonical, strings.Join(sortedUnique(terms), "+"))
	}
	return sortedUnique(canonical), nil
}

// isSameSelectors resolves names only if the texts differ.
func isSameSelectors(a, b []string, resolve termResolver) (bool, error) {
	unresolved := func(term string) (string, error) { return term, nil }
	for _, resolver := range []termResolver{unresolved, resolve} {
		first, err := canonicalSelectors(a, resolver)
		if err != nil {
			return false, err
		}
		second, err := canonicalSelectors(b, resolver)
		if err != nil || slices.Equal(first, second) {
			return err == nil, err
		}
	}
	return false, nil
}

// lookUpID is a termResolver. It keeps a name that is unknown, ambiguous or hidden from the caller.
func (op operation) lookUpID(term string) (string, error) {
	kind, name, _ := strings.Cut(term, ":")
	if _, isID := idSpelling.canonical(name); isID || name == "" || !slices.Contains([]string{"cvlan", "group", "node", "user"}, kind) {
		return term, nil
	}
	found, err := api.Get[struct{ ID string }](op, op.client, api.Path(kind+"s", name))
	problem, isProblem := errors.AsType[*api.Problem](err)
	if api.IsNotFound(err, kind) || isProblem && (problem.Code == "name_ambiguous" || problem.Code == "forbidden") {
		return term, nil
	}
	return kind + ":" + found.ID, err
}
