package api

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"
)

// Problem is a controller's error response (RFC 9457).
type Problem struct {
	Code   string `json:"code"`
	Detail string `json:"detail"`
	// Set if the controller does not know a part of the request.
	Cause string `json:"cause"`

	status     int
	retryAfter time.Duration
}

func parseProblem(response *http.Response, body []byte) *Problem {
	problem := &Problem{status: response.StatusCode}
	if json.Unmarshal(body, problem) != nil || problem.Code == "" {
		problem.Code = "HTTP " + strconv.Itoa(response.StatusCode)
		problem.Detail = "the response is not from a CVLAN controller; check the URL"
	}
	if seconds, err := strconv.ParseUint(response.Header.Get("Retry-After"), 10, 16); err == nil {
		problem.retryAfter = time.Duration(seconds) * time.Second
	}
	return problem
}

func (p *Problem) Error() string {
	text := fmt.Sprintf("%s (%s)", p.Detail, p.Code)
	if p.Cause != "" {
		text += "; the URL is wrong, or the controller is older than this provider"
	} else if p.Code == "tenant_not_found" {
		text += "; check tenant or CVLAN_TENANT"
	}
	return text
}

// isTransient returns true if the same request may succeed later, or at another controller.
func (p *Problem) isTransient() bool {
	switch p.status {
	case http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return true
	}
	return p.Code == "policy_edited"
}

// IsNotFound returns true if the controller has no such resource of this noun. Other 404 responses,
// such as for a wrong tenant or path, do not prove that the resource was deleted.
func IsNotFound(err error, noun string) bool {
	var problem *Problem
	return errors.As(err, &problem) && problem.Code == noun+"_not_found" && problem.Cause == ""
}
