// Finds out whether a list in the order of a map is sorted before its use, also by the callers of a helper.

package determinism

import (
	"go/ast"
	"go/types"
	"slices"
)

// listing follows what a loop or a call collects from a map, to the end of its function.
type listing struct {
	*program
	in *function
	// results has the positions at which the function returns the list unsorted. Its callers must sort those.
	results []int
}

// unsorted is a mistake, unless each caller of its function sorts some results.
type unsorted struct {
	finding
	results []int
}

// losesOrder reports whether a result of a call goes to something that does not depend on its order.
func (l *listing) losesOrder(call *ast.CallExpr, result int, parents []ast.Node) bool {
	last := len(parents) - 1
	switch parent := parents[last].(type) {
	case *ast.RangeStmt:
		// The loop is judged by itself.
		return l.listsMap(call)
	case *ast.AssignStmt:
		target := parent.Lhs[result+max(0, slices.Index(parent.Rhs, ast.Expr(call)))]
		return types.ExprString(target) == "_" || l.isSortedNext(target, parent, parents[:last])
	case *ast.ValueSpec:
		// The parents of a specification are its declaration, and the statement of that.
		target := parent.Names[result+slices.Index(parent.Values, ast.Expr(call))]
		return l.isSortedNext(target, parents[last-2], parents[:last-2])
	case *ast.ReturnStmt:
		return l.leavesToCaller(result+slices.Index(parent.Results, ast.Expr(call)), parents)
	case *ast.CallExpr:
		if l.calls(parent, "slices", "Collect AppendSeq Values") || l.callsBuiltin(parent, "append") && parent.Ellipsis.IsValid() {
			return l.losesOrder(parent, 0, parents[:last])
		}
		return l.calls(parent, "slices", "Sorted* Contains* Min Max") || l.calls(parent, "maps", "Collect Insert") ||
			l.callsBuiltin(parent, "len") || l.prints(parent)
	}
	return false
}

// isSortedNext reports whether the first use of a slice after a statement sorts it, or returns it.
func (l *listing) isSortedNext(slice ast.Expr, statement ast.Node, parents []ast.Node) bool {
	for _, parent := range slices.Backward(parents) {
		for _, next := range following(statement, parent) {
			if result := l.resultOf(next, slice); result >= 0 {
				return l.leavesToCaller(result, parents)
			}
			if !l.reads(next, slice) {
				continue
			}
			if called, ok := next.(*ast.ExprStmt); ok && l.sorts(called.X) {
				return l.reads(called.X.(*ast.CallExpr).Args[0], slice)
			}
			// A further loop that adds to the slice is judged by itself.
			if !l.onlyAppends(next, slice) {
				return false
			}
		}
		statement = parent
	}
	return false
}

// resultOf returns the position at which a statement returns a local slice and does nothing else with it, or -1.
func (l *listing) resultOf(statement ast.Stmt, slice ast.Expr) int {
	returned, isReturn := statement.(*ast.ReturnStmt)
	variable, isVariable := l.objectOf(slice).(*types.Var)
	if !isReturn || !isVariable || variable.IsField() || !isDeclaredIn(variable, l.in.node) {
		return -1
	}
	if len(returned.Results) == 0 {
		results := l.in.signature.Results()
		for position := range results.Len() {
			if results.At(position) == variable {
				return position
			}
		}
	}

	found := -1
	for position, result := range returned.Results {
		if found < 0 && l.isSame(result, slice) {
			found = position
		} else if l.reads(result, slice) {
			return -1
		}
	}
	return found
}

// leavesToCaller notes a result for the callers to sort. It fails in a closure, whose calls are not recorded.
func (l *listing) leavesToCaller(result int, parents []ast.Node) bool {
	if l.innermost(parents) != nil {
		return false
	}
	l.results = append(l.results, result)
	return true
}

// checkCallers reports the calls that do not sort what a helper returns. It reports the helper itself if
// that is a workflow or is called back. It needs all uses, so it comes after the walk.
func (s *search) checkCallers(one unsorted, seen []*function) {
	helper := one.in.function
	if slices.Contains(seen, helper) {
		return
	}
	uses := s.uses[helper]
	if s.workflows[helper] || len(uses) == 0 || slices.ContainsFunc(uses, func(u use) bool { return u.call() == nil }) {
		s.findings = append(s.findings, one.finding)
		return
	}

	for _, caller := range uses {
		call := caller.call()
		parents := caller.parents[:len(caller.parents)-1]
		mistake := newFinding(caller.in, posOf(call.Fun), types.ExprString(call.Fun), returnsUnsorted)
		returned := &listing{program: s.program, in: caller.in.function}
		if slices.ContainsFunc(one.results, func(result int) bool { return !returned.losesOrder(call, result, parents) }) {
			s.findings = append(s.findings, mistake)
		} else if len(returned.results) > 0 {
			s.checkCallers(unsorted{mistake, returned.results}, append(seen, helper))
		}
	}
}

func (p *program) sorts(node ast.Node) bool {
	return p.calls(node, "sort", "Strings Ints Float64s Slice SliceStable Sort Stable") ||
		p.calls(node, "slices", "Sort SortFunc SortStableFunc") || p.calls(node, "golang.org/x/exp/slices", "Sort*")
}

// onlyAppends reports whether a statement uses a slice for nothing but to append to it.
func (p *program) onlyAppends(statement ast.Stmt, slice ast.Expr) bool {
	isUsed := false
	ast.Inspect(statement, func(node ast.Node) bool {
		if one, ok := node.(*ast.AssignStmt); ok && p.isSame(one.Lhs[0], slice) && p.callsBuiltin(one.Rhs[0], "append") {
			return false
		}
		isUsed = isUsed || p.isSame(node, slice)
		return !isUsed && !p.callsBuiltin(node, "len")
	})
	return !isUsed
}

// reads reports whether a node contains an expression.
func (p *program) reads(node ast.Node, expression ast.Expr) bool {
	return contains(node, func(inner ast.Node) bool { return p.isSame(inner, expression) })
}

func (p *program) isSame(node ast.Node, expression ast.Expr) bool {
	other, ok := node.(ast.Expr)
	return ok && p.rootOf(other) == p.rootOf(expression) && types.ExprString(other) == types.ExprString(expression)
}
