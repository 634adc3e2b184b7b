// Finds iteration over a map whose order can matter.
//
// A loop passes if each of its statements has a form that gives the same result in any order: it sums
// integers, looks for a maximum, fills another map, checks each entry, or collects what is sorted next.

package determinism

import (
	"go/ast"
	"go/token"
	"go/types"
	"slices"
)

func (s *search) checkOrder(in *link, node ast.Node, parents []ast.Node) {
	collected := &listing{program: s.program, in: in.function}
	var subject string
	var isHarmless bool
	switch node := node.(type) {
	case *ast.RangeStmt:
		if !is[*types.Map](s.typeOf(node.X)) && !s.listsMap(node.X) {
			return
		}
		subject = "the loop over " + types.ExprString(node.X)
		isHarmless = ignoresOrder(collected, node, parents)
	case *ast.CallExpr:
		if !s.listsMap(node) {
			return
		}
		subject = types.ExprString(node)
		isHarmless = collected.losesOrder(node, 0, parents)
	default:
		return
	}

	if !isHarmless {
		s.report(in, node.Pos(), subject, hasRandomOrder)
	} else if len(collected.results) > 0 && !s.isMarked(node.Pos()) {
		s.unsorted = append(s.unsorted, unsorted{newFinding(in, node.Pos(), subject, hasRandomOrder), collected.results})
	}
}

func (p *program) listsMap(node ast.Node) bool {
	return p.calls(node, "maps", "Keys Values All") || p.calls(node, "golang.org/x/exp/maps", "Keys Values") ||
		p.calls(node, "reflect", "Value.MapKeys Value.MapRange")
}

// loop judges the body of one loop over a map.
type loop struct {
	*listing
	statement *ast.RangeStmt
	parents   []ast.Node
	// key is nil if the loop has no variable that differs in each round.
	key types.Object
	// totals has what the loop builds up, and inputs all else that it evaluates. No input may read a
	// total, since that has seen only some of the entries.
	totals []ast.Expr
	inputs []ast.Node
	// constants has the value that the loop gives each flag, and under "return" its results.
	constants map[string]string
	breaks    bool
}

func ignoresOrder(collected *listing, statement *ast.RangeStmt, parents []ast.Node) bool {
	if statement.Key == nil {
		return true
	}
	l := &loop{listing: collected, statement: statement, parents: parents, constants: map[string]string{}}
	if call, ok := statement.X.(*ast.CallExpr); !ok || !l.listsMap(call) || l.objectOf(call.Fun).Name() != "Values" {
		l.key = l.objectOf(statement.Key)
	}
	if contains(statement.Body, l.advancesWorkflow) || !l.allows(statement.Body) || l.breaks && len(l.totals) > 0 {
		return false
	}
	return !slices.ContainsFunc(l.inputs, func(input ast.Node) bool {
		return slices.ContainsFunc(l.totals, func(total ast.Expr) bool { return l.reads(input, total) })
	})
}

// advancesWorkflow is true for a call that may run a step, wait, or draw a random number.
func (p *program) advancesWorkflow(node ast.Node) bool {
	call, ok := node.(*ast.CallExpr)
	if !ok || p.calls(call, workflowPath, "Context.Log Context.Now Context.ID Context.IsReplaying") {
		return false
	}
	signature, isFunction := p.typeOf(call.Fun).Underlying().(*types.Signature)
	if !isFunction || p.info.Types[call.Fun].IsType() {
		return false
	}
	source := p.sourceOf(call.Fun)
	variable, isVariable := p.objectOf(call.Fun).(*types.Var)
	// A closure may have captured the context.
	isClosure := isVariable && !isPackageLevel(variable) && !variable.IsField()
	return isClosure || takesContext(signature) || source != nil && p.hasContext(source) ||
		p.calls(call, workflowPath, "Context.*") || p.calls(call, "math/rand", "Rand.*")
}

func (l *loop) allows(statement ast.Stmt) bool {
	switch statement := statement.(type) {
	case nil:
		return true
	case *ast.BlockStmt:
		return l.allowsAll(statement.List)
	case *ast.DeclStmt:
		l.inputs = append(l.inputs, statement)
		return true
	case *ast.IfStmt:
		if l.keepsExtreme(statement) {
			return true
		}
		l.evaluates(statement.Cond)
		return l.allows(statement.Init) && l.allows(statement.Body) && l.allows(statement.Else)
	case *ast.SwitchStmt:
		l.evaluates(statement.Tag)
		return l.allows(statement.Init) && l.allows(statement.Body)
	case *ast.TypeSwitchStmt:
		l.inputs = append(l.inputs, statement.Assign)
		return l.allows(statement.Init) && l.allows(statement.Body)
	case *ast.CaseClause:
		l.evaluates(statement.List...)
		return l.allowsAll(statement.Body)
	case *ast.RangeStmt:
		l.evaluates(statement.X)
		return l.allows(statement.Body)
	case *ast.ForStmt:
		l.evaluates(statement.Cond)
		return l.allows(statement.Init) && l.allows(statement.Post) && l.allows(statement.Body)
	case *ast.BranchStmt:
		l.breaks = l.breaks || statement.Tok != token.CONTINUE || statement.Label != nil
		return true
	case *ast.ReturnStmt:
		return l.allowsReturn(statement)
	case *ast.ExprStmt:
		return l.allowsCall(statement.X)
	case *ast.IncDecStmt:
		return l.isOfEntry(statement.X) || l.addsTo(statement.X)
	case *ast.AssignStmt:
		if len(statement.Lhs) == 1 {
			return l.allowsAssignment(statement.Lhs[0], statement.Tok, statement.Rhs[0])
		}
		l.evaluates(statement.Rhs...)
		return !slices.ContainsFunc(statement.Lhs, func(target ast.Expr) bool { return !l.isOfEntry(target) })
	}
	return false
}

func (l *loop) allowsAll(statements []ast.Stmt) bool {
	return !slices.ContainsFunc(statements, func(statement ast.Stmt) bool { return !l.allows(statement) })
}

func (l *loop) evaluates(expressions ...ast.Expr) {
	for _, expression := range expressions {
		if expression != nil {
			l.inputs = append(l.inputs, expression)
		}
	}
}

func (l *loop) addsTo(total ast.Expr, values ...ast.Expr) bool {
	l.totals = append(l.totals, total)
	l.evaluates(values...)
	return true
}

// isOfEntry is true for a target that no other round writes: a variable of the loop, or an element at its key.
func (l *loop) isOfEntry(target ast.Expr) bool {
	root := l.rootOf(target)
	if types.ExprString(target) == "_" || root != nil && isDeclaredIn(root, l.statement) {
		return true
	}
	return contains(target, func(node ast.Node) bool {
		element, ok := node.(*ast.IndexExpr)
		return ok && l.mentions(element.Index, l.key)
	})
}

func (l *loop) allowsCall(expression ast.Expr) bool {
	call, ok := expression.(*ast.CallExpr)
	switch {
	case !ok:
		return false
	case l.prints(call) || l.callsBuiltin(call, "panic"):
		return true
	case l.callsBuiltin(call, "delete"):
		return l.mentions(call.Args[1], l.key) || l.addsTo(call.Args[0], call.Args[1])
	case l.sorts(call):
		return l.isOfEntry(call.Args[0])
	}
	// Headers, query strings and sets are maps with such a method.
	method, isMethod := call.Fun.(*ast.SelectorExpr)
	if !isMethod || len(call.Args) == 0 || !is[*types.Map](l.typeOf(method.X)) {
		return false
	}
	l.evaluates(call.Args...)
	return l.mentions(call.Args[0], l.key)
}

func (l *loop) allowsAssignment(target ast.Expr, operator token.Token, value ast.Expr) bool {
	if l.isOfEntry(target) {
		l.evaluates(value)
		return true
	}
	if operator != token.ASSIGN {
		return l.commutes(operator, target) && l.addsTo(target, value)
	}
	element, isElement := target.(*ast.IndexExpr)
	if l.isConstant(value) {
		if isElement {
			return l.isAlways(types.ExprString(element.X), value) && l.addsTo(element.X, element.Index)
		}
		return l.isAlways(types.ExprString(target), value)
	}
	if isElement && is[*types.Slice](l.typeOf(element.X)) {
		return l.isSortedNext(element.X, l.statement, l.parents) && l.addsTo(element.X, value)
	}

	switch value := value.(type) {
	case *ast.BinaryExpr:
		return l.isSame(value.X, target) && l.commutes(value.Op, target) && l.addsTo(target, value.Y)
	case *ast.CallExpr:
		// The types for amounts of money have such a method.
		if method, ok := value.Fun.(*ast.SelectorExpr); ok && method.Sel.Name == "Add" && l.isSame(method.X, target) {
			return l.addsTo(target, value.Args...)
		}
		position := slices.IndexFunc(value.Args, func(argument ast.Expr) bool { return l.isSame(argument, target) })
		isExtreme := l.callsBuiltin(value, "min", "max") || l.calls(value, "math", "Min Max")
		isCollected := l.callsBuiltin(value, "append") && l.isSortedNext(target, l.statement, l.parents)
		return position >= 0 && (isExtreme || isCollected) && l.addsTo(target, slices.Concat(value.Args[:position], value.Args[position+1:])...)
	}
	return false
}

// commutes is false for strings, and for floating-point numbers, whose rounding depends on the order.
func (l *loop) commutes(operator token.Token, total ast.Expr) bool {
	switch operator {
	case token.ADD, token.SUB, token.MUL, token.OR, token.AND, token.XOR, token.LOR, token.LAND,
		token.ADD_ASSIGN, token.SUB_ASSIGN, token.MUL_ASSIGN, token.OR_ASSIGN, token.AND_ASSIGN, token.XOR_ASSIGN:
		basic, ok := l.typeOf(total).Underlying().(*types.Basic)
		return ok && basic.Info()&(types.IsInteger|types.IsBoolean) != 0
	}
	return false
}

// keepsExtreme is true for `if value > best { best = value }`.
func (l *loop) keepsExtreme(statement *ast.IfStmt) bool {
	if statement.Init != nil || statement.Else != nil || len(statement.Body.List) != 1 {
		return false
	}
	kept, isAssignment := statement.Body.List[0].(*ast.AssignStmt)
	if !isAssignment || kept.Tok != token.ASSIGN || len(kept.Lhs) != 1 {
		return false
	}

	var left, right ast.Expr
	switch condition := statement.Cond.(type) {
	case *ast.BinaryExpr:
		if !slices.Contains([]token.Token{token.LSS, token.LEQ, token.GTR, token.GEQ}, condition.Op) {
			return false
		}
		left = condition.X
		right = condition.Y
	case *ast.CallExpr:
		method, ok := condition.Fun.(*ast.SelectorExpr)
		if !ok || !l.calls(condition, "time", "Time.Before Time.After") {
			return false
		}
		left = method.X
		right = condition.Args[0]
	default:
		return false
	}
	best := kept.Lhs[0]
	value := kept.Rhs[0]
	isCompared := l.isSame(left, best) && l.isSame(right, value) || l.isSame(left, value) && l.isSame(right, best)
	return isCompared && l.addsTo(best, value)
}

// allowsReturn lets a loop return constants, and an error. Which of several invalid entries that names
// changes only its text.
func (l *loop) allowsReturn(statement *ast.ReturnStmt) bool {
	l.evaluates(statement.Results...)
	var values []ast.Expr
	for _, result := range statement.Results {
		if isError(l.typeOf(result)) {
			continue
		}
		dependsOnEntry := contains(result, func(node ast.Node) bool {
			name, ok := node.(*ast.Ident)
			return ok && l.rootOf(name) != nil && isDeclaredIn(l.rootOf(name), l.statement)
		})
		if dependsOnEntry {
			return false
		}
		values = append(values, result)
	}
	return len(values) < len(statement.Results) || l.isAlways("return", values...)
}

func (l *loop) isConstant(value ast.Expr) bool {
	literal, isLiteral := value.(*ast.CompositeLit)
	return isLiteral && len(literal.Elts) == 0 || l.info.Types[value].Value != nil || l.info.Types[value].IsNil()
}

// isAlways reports whether the loop gives a target no other values than these.
func (l *loop) isAlways(target string, values ...ast.Expr) bool {
	text := ""
	for _, value := range values {
		text += types.ExprString(value) + ","
	}
	earlier, isKnown := l.constants[target]
	l.constants[target] = text
	return !isKnown || earlier == text
}
