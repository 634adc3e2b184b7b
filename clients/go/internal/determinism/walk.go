// Walks from the workflows through all that they call, and applies the rules on the way.

package determinism

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
)

type search struct {
	*program
	assigned assignments
	// workflows has the functions that are given to workflow.New.
	workflows map[*function]bool
	reached   map[*function]bool
	// queue is first in, first out, so that a mistake gets its shortest chain.
	queue    []*link
	indirect []use
	// uses has the places where workflow code mentions each declared function.
	uses     map[*function][]use
	unsorted []unsorted
	findings []finding
}

// link is a function of workflow code, and the way by which it was reached first.
type link struct {
	function *function
	caller   *link
	calledAt token.Pos
}

// use is an expression of workflow code that stands for a function or a package-level variable.
type use struct {
	expression ast.Expr
	in         *link
	parents    []ast.Node
}

// call returns nil if the function is passed on, and not called.
func (u use) call() *ast.CallExpr {
	if call, ok := u.parents[len(u.parents)-1].(*ast.CallExpr); ok && call.Fun == u.expression {
		return call
	}
	return nil
}

type finding struct {
	pos     token.Pos
	message string
	in      *link
}

func newFinding(in *link, pos token.Pos, subject string, what problem) finding {
	return finding{pos, subject + " " + string(what), in}
}

func searchIn(p *program) *search {
	s := &search{
		program:   p,
		assigned:  p.assignments(),
		workflows: map[*function]bool{},
		reached:   map[*function]bool{},
		uses:      map[*function][]use{},
	}
	// The workflows come first, so that a helper with a context has a chain up to one of them.
	for _, file := range p.files {
		for node := range ast.Preorder(file) {
			if p.calls(node, workflowPath, "New") {
				s.addWorkflow(node.(*ast.CallExpr))
			}
		}
	}
	s.walkQueue()
	for _, f := range p.functions {
		if !s.reached[f.outer] && p.hasContext(f) {
			s.reach(&link{function: f})
			s.walkQueue()
		}
	}

	// These come last, since what they reach depends on which assignments are in workflow code.
	for count := 0; count != len(s.reached); {
		count = len(s.reached)
		for _, one := range s.indirect {
			s.followIndirect(one)
		}
		s.walkQueue()
	}

	for _, one := range s.unsorted {
		s.checkCallers(one, nil)
	}
	return s
}

func (s *search) addWorkflow(declaration *ast.CallExpr) {
	f := s.sourceOf(declaration.Args[len(declaration.Args)-1])
	if f == nil {
		return
	}
	if name := s.info.Types[declaration.Args[0]].Value; name != nil {
		f.name = fmt.Sprintf("the workflow %v", name)
	}
	s.workflows[f] = true
	s.reach(&link{function: f})
}

func (s *search) reach(next *link) {
	if !s.reached[next.function] {
		s.reached[next.function] = true
		s.queue = append(s.queue, next)
	}
}

func (s *search) walkQueue() {
	for len(s.queue) > 0 {
		in := s.queue[0]
		s.queue = s.queue[1:]
		ast.PreorderStack(in.function.body, nil, func(node ast.Node, parents []ast.Node) bool { return s.visit(in, node, parents) })
	}
}

func (s *search) report(in *link, pos token.Pos, subject string, what problem) {
	if !s.isMarked(pos) {
		s.findings = append(s.findings, newFinding(in, pos, subject, what))
	}
}

// visit returns whether the parts of a node are workflow code too.
func (s *search) visit(in *link, node ast.Node, parents []ast.Node) bool {
	if s.declaresOtherCode(node) {
		return false
	}
	s.checkWrites(in, node, parents)
	s.checkOrder(in, node, parents)
	s.checkDropped(in, node, parents)

	switch node := node.(type) {
	case *ast.FuncLit:
		s.reached[s.literals[node]] = true
	case *ast.GoStmt:
		s.report(in, node.Pos(), "the go statement", startsGoroutine)
		return false
	case *ast.SelectStmt:
		s.report(in, node.Pos(), "the select statement", usesChannel)
	case *ast.SendStmt:
		if !isCaseOfSelect(node, parents) {
			s.report(in, node.Pos(), "sending to a channel", usesChannel)
		}
	case *ast.UnaryExpr:
		if node.Op == token.ARROW && !isCaseOfSelect(node, parents) {
			s.report(in, node.Pos(), "receiving from a channel", usesChannel)
		}
	case *ast.RangeStmt:
		if is[*types.Chan](s.typeOf(node.X)) {
			s.report(in, node.Pos(), "receiving from a channel", usesChannel)
		}
	case *ast.SelectorExpr:
		if s.isConsole(node.X) {
			return false
		}
	}
	if expression, ok := node.(ast.Expr); ok {
		s.visitExpression(in, expression, parents)
	}
	return true
}

// declaresOtherCode is true for the declaration of a workflow or a step, whose function does not run there.
func (p *program) declaresOtherCode(node ast.Node) bool {
	return p.calls(node, workflowPath, "New NewStep NewTxStep")
}

func isCaseOfSelect(node ast.Node, parents []ast.Node) bool {
	return slices.ContainsFunc(parents, func(parent ast.Node) bool {
		clause, ok := parent.(*ast.CommClause)
		return ok && node.Pos() < clause.Colon
	})
}

// visitExpression takes every mention of a function for a call. That covers the handlers of queries and
// updates, and whatever else is called back.
func (s *search) visitExpression(in *link, expression ast.Expr, parents []ast.Node) {
	if selector, ok := parents[len(parents)-1].(*ast.SelectorExpr); ok && selector.Sel == expression {
		return
	}
	object := s.objectOf(expression)
	called, isFunction := object.(*types.Func)
	// A function with type arguments has been visited together with them.
	if parent, ok := parents[len(parents)-1].(ast.Expr); ok && isFunction && s.objectOf(parent) == object {
		return
	}
	variable, isVariable := object.(*types.Var)
	isFunctionValue := !isFunction && s.info.Types[expression].IsValue() && is[*types.Signature](s.typeOf(expression))
	if !isFunction && !isVariable && !isFunctionValue || s.isMarked(posOf(expression)) {
		return
	}

	one := use{expression, in, slices.Clone(parents)}
	if isFunction || isVariable && isPackageLevel(variable) {
		s.follow(one, object)
	}
	if isFunctionValue || isFunction && isAbstract(called) {
		s.indirect = append(s.indirect, one)
	}
}

func (s *search) follow(one use, object types.Object) {
	what := s.problemOf(object)
	if what == harmless {
		called, _ := object.(*types.Func)
		if source := s.declared[called]; source != nil {
			s.uses[source] = append(s.uses[source], one)
			s.reach(&link{source, one.in, posOf(one.expression)})
		}
		return
	}
	onlyReads := what == readsClock || what == usesEnvironment || what == usesTimeZone
	if !onlyReads || !slices.ContainsFunc(one.parents, s.prints) {
		s.report(one.in, posOf(one.expression), titleOf(object), what)
	}
}

func (s *search) followIndirect(one use) {
	if method, ok := s.objectOf(one.expression).(*types.Func); ok {
		selector, ok := one.expression.(*ast.SelectorExpr)
		// Otherwise the method of the interface has been reported already.
		if ok && s.info.Selections[selector] != nil && s.problemOf(method) == harmless {
			for _, implementation := range s.implementationsOf(selector) {
				s.follow(one, implementation)
			}
		}
		return
	}

	origins := s.newTracer()
	origins.trace(one.expression, 0)
	for _, origin := range origins.functions {
		if literal, ok := origin.(*ast.FuncLit); ok {
			s.reach(&link{s.literals[literal], one.in, posOf(one.expression)})
		} else {
			s.follow(one, s.objectOf(origin))
		}
	}
}

// isAbstract is true for the method of an interface.
func isAbstract(method *types.Func) bool {
	receiver := method.Signature().Recv()
	return receiver != nil && types.IsInterface(receiver.Type())
}

// posOf returns where the last name of an expression is, since a chain of calls may have many lines.
func posOf(expression ast.Expr) token.Pos {
	if selector, ok := expression.(*ast.SelectorExpr); ok {
		return selector.Sel.Pos()
	}
	return expression.Pos()
}
