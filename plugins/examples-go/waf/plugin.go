// A web application firewall: Coraza with the OWASP Core Rule Set. It inspects the head of each request and the first
// max_body bytes of its body.
package main

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	coreruleset "github.com/corazawaf/coraza-coreruleset/v4"
	"github.com/corazawaf/coraza/v3"
	"github.com/corazawaf/coraza/v3/experimental/plugins/plugintypes"
	"github.com/corazawaf/coraza/v3/types"

	"piko"
)

// The plugin's config is inserted before the rules, where the Core Rule Set expects settings and exclusions.
const directives = `
Include @coraza.conf-recommended
SecRuleEngine On
SecResponseBodyAccess Off
SecAuditEngine Off
# Above any max_body, which is the limit that applies.
SecRequestBodyLimit 33554432
SecRequestBodyInMemoryLimit 33554432
# The start of a JSON or XML document does not parse. The rules still see the values before the cut.
SecRule INBOUND_DATA_ERROR "@eq 1" "id:200100,phase:1,pass,nolog,ctl:ruleRemoveById=200002"
Include @crs-setup.conf.example
%s
Include @owasp_crs/*.conf
`

var waf coraza.WAF

func init() {
	piko.Register(piko.Plugin{Init: configure, OnRequest: onRequest, OnRequestBody: onRequestBody})
}

func main() {}

func configure(config []byte) (err error) {
	waf, err = coraza.NewWAF(coraza.NewWAFConfig().
		WithRootFS(coreruleset.FS).
		WithDirectives(fmt.Sprintf(directives, config)).
		WithErrorCallback(logMatch))
	return err
}

// logMatch omits the matched data, which may be a password.
func logMatch(match types.MatchedRule) {
	piko.Logf(piko.LevelWarn, "rule %d matched for %s: %s", match.Rule().ID(), match.ClientIPAddress(), match.Message())
}

func onRequest(req *piko.Request) (piko.Verdict, error) {
	if req.Protocol() != piko.HTTP {
		return piko.Next, nil
	}
	// Both phases run in one hook, because a transaction cannot move to another instance.
	return req.ReadStartOfBody()
}

func onRequestBody(req *piko.Request, body []byte) (piko.Verdict, error) {
	tx := waf.NewTransaction()
	interruption, err := inspect(tx, req, body)
	tx.ProcessLogging()
	if err = errors.Join(err, tx.Close()); err != nil || interruption == nil {
		return piko.Next, err
	}
	status := interruption.Status
	if status < 400 {
		status = 403
	}
	return piko.Respond(status, "blocked by the firewall\n"), req.SetLogField("waf_rule", strconv.Itoa(interruption.RuleID))
}

func inspect(tx types.Transaction, req *piko.Request, body []byte) (*types.Interruption, error) {
	if req.IsBodyPartial() {
		// Coraza sets this variable when it truncates a body itself, and then accepts a multipart body without an end.
		tx.(plugintypes.TransactionState).Variables().InboundDataError().(interface{ Set(string) }).Set("1")
		if strings.Contains(strings.ToLower(req.Header("content-type")), "json") {
			// The parser skips a string that does not end. The space absorbs a trailing backslash.
			body = append(body, ` "`...)
		}
	}
	tx.ProcessConnection(req.ClientIP(), 0, "", 0)
	// The node has checked the framing. This version turns off the rules for that of HTTP/1.
	tx.ProcessURI(req.PathWithQuery(), req.Method(), "HTTP/2.0")
	tx.SetServerName(req.Authority())
	tx.AddRequestHeader("host", req.Authority())
	for _, header := range req.Headers() {
		if header.Name != "host" {
			tx.AddRequestHeader(header.Name, header.Value)
		}
	}
	if interruption := tx.ProcessRequestHeaders(); interruption != nil {
		return interruption, nil
	}
	if interruption, _, err := tx.WriteRequestBody(body); interruption != nil || err != nil {
		return interruption, err
	}
	return tx.ProcessRequestBody()
}
