// Finds writes to variables that outlive an instance.

package determinism

import (
	"go/ast"
	"go/types"
	"slices"
)

// Functions of the standard library that change their first argument, and methods that change their
// receiver, by import path.
var changers = map[string]string{
	"sync/atomic":    "Add* And* Or* Store* Swap* CompareAndSwap* *.Add *.And *.Or *.Store *.Swap *.CompareAndSwap",
	"sync":           "Map.*Store Map.*Delete Map.*Swap Map.Clear",
	"math/rand":      "Rand.*",
	"maps":           "Copy Insert DeleteFunc",
	"slices":         "Reverse",
	"bytes":          "Buffer.Write* Buffer.Reset",
	"strings":        "Builder.Write* Builder.Reset",
	"container/list": "List.Push* List.Insert* List.Move* List.Remove",
}

func (s *search) checkWrites(in *link, node ast.Node, parents []ast.Node) {
	for _, target := range s.writtenBy(node, map[*function]bool{}) {
		variable := s.rootOf(target)
		if variable == nil || !s.isShared(variable, in.function) {
			continue
		}
		// Every instance sees the same value of what is initialised lazily.
		isLazy := slices.ContainsFunc(parents, func(parent ast.Node) bool { return s.calls(parent, "sync", "Once.Do") })
		if !isLazy {
			s.report(in, node.Pos(), "the write to "+types.ExprString(target), changesShared)
		}
	}
}

// isShared is true for a package-level variable. It is also true for what a workflow's own function has
// captured, and for its receiver, since that function is made once for all instances.
func (s *search) isShared(variable *types.Var, in *function) bool {
	if isPackageLevel(variable) {
		return true
	}
	if !s.workflows[in] {
		return false
	}
	if variable == in.signature.Recv() {
		return is[*types.Pointer](variable.Type())
	}
	return !isDeclaredIn(variable, in.node)
}

// writtenBy returns what a node itself changes. The methods in seen are not looked into again.
func (p *program) writtenBy(node ast.Node, seen map[*function]bool) []ast.Expr {
	switch node := node.(type) {
	case *ast.AssignStmt:
		return node.Lhs
	case *ast.IncDecStmt:
		return []ast.Expr{node.X}
	case *ast.CallExpr:
		called := p.objectOf(node.Fun)
		importPath := importPathOf(called)
		isChanger := p.callsBuiltin(node, "delete", "clear", "copy") || isAmong(called, importPath, changers[importPath])
		if selector, ok := node.Fun.(*ast.SelectorExpr); ok && p.info.Selections[selector] != nil {
			if isChanger || p.changesReceiver(p.sourceOf(selector), seen) {
				return []ast.Expr{selector.X}
			}
		} else if isChanger && len(node.Args) > 0 {
			return node.Args[:1]
		}
	}
	return nil
}

func (p *program) changesReceiver(method *function, seen map[*function]bool) bool {
	if method == nil || seen[method] {
		return false
	}
	seen[method] = true

	receiver := method.signature.Recv()
	isChanged := false
	ast.Inspect(method.body, func(node ast.Node) bool {
		if node == nil || isChanged || p.calls(node, "sync", "Once.Do") {
			return false
		}
		call, isCall := node.(*ast.CallExpr)
		for _, target := range p.writtenBy(node, seen) {
			outlives := p.outlivesCopy(target, !isCall) || isCall && p.copiesReceiver(call)
			if p.rootOf(target) == receiver && outlives && !p.isMarked(node.Pos()) {
				isChanged = true
			}
		}
		return true
	})
	return isChanged
}

// copiesReceiver is true for a call of an own method without a pointer. What that changes outlives any copy.
func (p *program) copiesReceiver(call *ast.CallExpr) bool {
	method := p.sourceOf(call.Fun)
	return method != nil && method.signature.Recv() != nil && !is[*types.Pointer](method.signature.Recv().Type())
}

// outlivesCopy reports whether a write to a part of a receiver reaches the caller's value, which it does
// through a pointer, a map or a slice. To assign such a reference changes only the field that has it.
func (p *program) outlivesCopy(target ast.Expr, isAssigned bool) bool {
	t := p.typeOf(target)
	if !isAssigned && (is[*types.Pointer](t) || is[*types.Map](t) || is[*types.Slice](t)) {
		return true
	}
	switch target := ast.Unparen(target).(type) {
	case *ast.SelectorExpr:
		return p.outlivesCopy(target.X, false)
	case *ast.IndexExpr:
		return p.outlivesCopy(target.X, false)
	case *ast.UnaryExpr:
		return p.outlivesCopy(target.X, true)
	case *ast.StarExpr:
		return true
	}
	return false
}
