version: 2
comon: {}
apps:
- appID: a
  appPort: 70000
  command: python3 app.py
- appID: a
  appDirPath: missing
  appPort: 3500
  daprHTTPPort: 3500
  metricsPort: x
  appProtocol: quic
  maxBodySize: big
  appLogDestination: nowhere
- appDirPath: b
  daprHTTPPort: 3500
  daprdLogDestinaton: file
#= app a
#= app a
#= app b
#= 1:10 error OUTR-0140 there is no version 2 of run files -> Write `version: 1`.
#= 2:1 warning OUTR-0113 comon is not known and has no effect -> Did you mean common?
#= 4:3 error OUTR-0115 apps[0].appDirPath is missing -> Add the field.
#= 5:12 error OUTR-0116 apps[0].appPort must be between -1 and 65535, not 70000 -> Use one of the values that the message names.
#= 6:12 error OUTR-0114 apps[0].command needs a list of words, not one string with spaces -> Write ["python3", "app.py"] instead of "python3 app.py".
#= 7:3 error OUTR-0143 daprHTTPPort of the app a is 3500, and so is appPort of a -> Give each its own port, or leave ports out to have free ones chosen.
#= 8:15 error OUTR-0144 /cases/missing does not exist -> Correct the path, or create it.
#= 11:16 error OUTR-0114 apps[1].metricsPort needs a whole number, not "x" -> Write a value of the type that the message names.
#= 12:16 error OUTR-0116 apps[1].appProtocol must be http, https, h2c, grpc or grpcs, not "quic" -> Use one of the values that the message names.
#= 13:16 error OUTR-0116 apps[1].maxBodySize: "big" is not a size: the unit is not one of Ki, Mi, Gi, Ti, k, M, G, T -> Use one of the values that the message names.
#= 14:22 error OUTR-0116 apps[1].appLogDestination must be file, console or fileAndConsole, not "nowhere" -> Use one of the values that the message names.
#= 15:3 error OUTR-0143 daprHTTPPort of the app b is 3500, and so is appPort of a -> Give each its own port, or leave ports out to have free ones chosen.
#= 17:3 warning OUTR-0113 apps[2].daprdLogDestinaton is not known and has no effect -> Did you mean daprdLogDestination?
