# Most tests need only the components and sagas, and replace the app with a stub.
version: 1
apps:
  - appID: shop
    appDirPath: ..
    resourcesPaths: [../scenarios/resources.yaml, tests/hold.yaml]
    command: [python, -m, scenario_app.sync_app]
