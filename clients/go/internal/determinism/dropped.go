// Finds the errors and futures of steps and waits that nothing reads.

package determinism

import (
	"go/ast"
	"go/types"
	"slices"
)

func (s *search) checkDropped(in *link, node ast.Node, parents []ast.Node) {
	call, ok := node.(*ast.CallExpr)
	if !ok {
		return
	}
	isFuture := s.calls(call, workflowPath, "Step.Start Context.After Signal.Next")
	if !isFuture && !s.canFail(call) || s.isSettled(call, in.function) {
		return
	}

	parent := parents[len(parents)-1]
	target, isDropped := lastTargetOf(call, parent)
	subject := types.ExprString(call.Fun)
	switch {
	case isDropped && isFuture:
		s.report(in, posOf(call.Fun), subject, dropsFuture)
	case isDropped:
		s.report(in, posOf(call.Fun), subject, dropsError)
	case target != nil && !isFuture && s.isOverwritten(s.objectOf(target), following(parent, parents[len(parents)-2])):
		s.report(in, posOf(call.Fun), subject, overwritesError)
	}
}

// canFail is true for a call that returns an error and has the context: a step, a wait, or a helper with them.
func (p *program) canFail(call *ast.CallExpr) bool {
	signature, ok := p.typeOf(call.Fun).Underlying().(*types.Signature)
	if !ok || signature.Results().Len() == 0 || !isError(signature.Results().At(signature.Results().Len()-1).Type()) {
		return false
	}
	source := p.sourceOf(call.Fun)
	return takesContext(signature) || p.calls(call, workflowPath, "Context.*") || source != nil && p.hasContext(source)
}

// isSettled is true for a Get after a race or a join, which has returned the error already.
func (p *program) isSettled(call *ast.CallExpr, in *function) bool {
	return p.calls(call, workflowPath, "Future.Get") && contains(in.body, func(node ast.Node) bool {
		return node.Pos() < call.Pos() && p.calls(node, workflowPath, "Race Join JoinAny")
	})
}

// lastTargetOf returns the variable that gets the last result of a call, if there is one.
func lastTargetOf(call *ast.CallExpr, parent ast.Node) (target *ast.Ident, isDropped bool) {
	switch parent := parent.(type) {
	case *ast.ExprStmt, *ast.DeferStmt:
		return nil, true
	case *ast.ValueSpec:
		if len(parent.Values) == 1 {
			target = parent.Names[len(parent.Names)-1]
		}
	case *ast.AssignStmt:
		position := len(parent.Lhs) - 1
		if len(parent.Rhs) > 1 {
			position = slices.Index(parent.Rhs, ast.Expr(call))
		}
		if position >= 0 {
			target, _ = parent.Lhs[position].(*ast.Ident)
		}
	}
	return target, target != nil && target.Name == "_"
}

// isOverwritten reports whether some statements certainly assign a variable before they read it.
func (p *program) isOverwritten(variable types.Object, statements []ast.Stmt) bool {
	for _, statement := range statements {
		if conditional, ok := statement.(*ast.IfStmt); ok && conditional.Init != nil && p.mentions(conditional.Init, variable) {
			statement = conditional.Init
		}
		if p.mentions(statement, variable) {
			next, ok := statement.(*ast.AssignStmt)
			return ok && !slices.ContainsFunc(next.Rhs, func(value ast.Expr) bool { return p.mentions(value, variable) })
		}
		if contains(statement, mayPassOn) {
			return false
		}
	}
	return false
}

// mayPassOn is true for a node after which other code may read a variable that the node does not name.
func mayPassOn(node ast.Node) bool {
	switch node := node.(type) {
	case *ast.BranchStmt:
		return true
	case *ast.ReturnStmt:
		return len(node.Results) == 0
	}
	return false
}
